"""Finds the local data that names the classes of a task that has published only their number."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, HomeError
from bflnode.node.ingest.datasets import DatasetFiles, Summary, summary
from bflnode.node.privacy.dataset_choices import advance_choice
from bflnode.node.privacy.datasets.store import encoding_digest
from bflnode.node.privacy.ledger import LedgerEntry, PrivacyLedger

from .model_files import task_model_of


def class_name_files(home: Home, sets: DatasetFiles, found: Mapping[str, Any]) -> tuple[Path, ...]:
    """The `data` for `description_of`; empty if the names would be a guess, so that the classes keep their numbers.

    A home that took part has the names that it trained with, unless it has since removed or replaced that data.
    Another home takes the dataset that its owner meant, or else names on which all its fitting datasets agree.

    Args:
        home: has the ledger, and the global test set.
        sets: the home's datasets.
        found: a node's answer to `model`.
    """
    files = (*sets.files(), home.test_set)
    if found.get("class_names") or found.get("manifest") or found.get("schema"):
        return files
    fitting, binding = _fitting(files, found), _binding(home, found["task"])
    if binding is not None and binding.encoding:
        return tuple(
            path for path, one in fitting.items() if encoding_digest(one.schema, one.class_names) == binding.encoding
        )
    choice = advance_choice(home, found["task"])
    meant = (binding and binding.dataset) or (choice["dataset"] if choice else found["task_name"])
    datasets = {FIRST if path == files[0] else path.stem: path for path in fitting if path != home.test_set}
    if meant in datasets:
        return (datasets[meant],)
    return tuple(fitting) if len({fitting[path].class_names for path in datasets.values()}) < 2 else ()


def _fitting(files: tuple[Path, ...], found: Mapping[str, Any]) -> dict[Path, Summary]:
    network, fitting = task_model_of(found).network, {}
    for path in files:
        with suppress(DatasetError):
            known = summary(path)
            if (known.input_shape, len(known.class_names)) == (network.input_shape, network.classes):
                fitting[path] = known
    return fitting


def _binding(home: Home, task: str) -> LedgerEntry | None:
    try:
        return PrivacyLedger(home.privacy_ledger).binding(task)
    except HomeError:  # `status` reports a damaged ledger
        return None
