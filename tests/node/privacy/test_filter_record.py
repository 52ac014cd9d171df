"""The record of what a table's filter keeps and leaves out does not stop the tasks that began without it."""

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


@pytest.mark.parametrize("refusals", [0, 12])
def test_a_pinned_version_without_the_record_survives_another_import(tmp_path, refusals):
    columns = {"pulse": {"unit": "number", "centre": 70, "scale": 10}}
    schema = Schema.from_document({"target": "y", "classes": {"a": [0], "b": [1]}, "columns": columns})
    consent = ["no"] * refusals + ["yes"] * (60 - refusals)
    path = csv_of(tmp_path / "a.csv", 'leave_out.consent = ["no"]\n', pulse=range(40, 100), consent=consent)
    shard = load("table", path, LoadOptions(table=TableOptions(schema=schema)))
    assert shard.filtered == refusals
    assert shard.kept_values
    store = DatasetStore(make_home(tmp_path / "home"))
    store_dataset(store, GateContext(), "old", replace(shard, filtered=0, kept_values=b""))
    version = store.version("old")

    for pinned in ("another version", version):
        store.save("old", shard, store.policy("old"), pinned=[pinned])
        assert (store.version("old") == version) == (pinned == version)
