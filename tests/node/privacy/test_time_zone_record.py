"""The record of a table's time zone convention does not stop the tasks that began without it."""

from dataclasses import replace

import pytest

from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import make_home
from bflnode.node.owner.importing import store_dataset
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from tests.fl.tables.tables import csv_of


@pytest.mark.parametrize("mapping", ["", "day_first = true", "day_first = true\n"])
def test_a_pinned_version_without_the_record_survives_another_import(tmp_path, mapping):
    columns = {"seen": {"unit": "date", "centre": 19907, "scale": 1}}
    schema = Schema.from_document({"target": "y", "classes": {"a": [0], "b": [1]}, "columns": columns})
    path = csv_of(tmp_path / "a.csv", mapping, seen=[f"2024-07-03 12:{minute:02}+02:00" for minute in range(60)])
    shard = load("table", path, LoadOptions(table=TableOptions(schema=schema)))
    store = DatasetStore(make_home(tmp_path / "home"))
    store_dataset(store, GateContext(), "old", replace(shard, answers=mapping.encode()))
    version = store.version("old")

    for pinned in ("another version", version):
        store.save("old", shard, store.policy("old"), pinned=[pinned])
        assert (store.version("old") == version) == (pinned == version)
