"""Finds the personalised and local-only models that were fitted to a dataset, to tell the owner about them."""

import shlex
from collections.abc import Collection
from contextlib import suppress

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.splitting import held_out
from bflnode.node.privacy.held import site_model_patterns
from bflnode.storage.durable import is_regular_file, matching_paths

from .store import DatasetStore
from .used_data import tasks_with_files


def fitted_models(store: DatasetStore, names: Collection[str]) -> dict[str, list[str]]:
    """Glob patterns that match files, relative to the home and by task id. A task without a recorded dataset counts."""
    root = store.home.root
    found = {}
    for task in tasks_with_files(store, names):
        patterns = (str(pattern.relative_to(root)) for pattern in site_model_patterns(store.home, task))
        if matching := [pattern for pattern in patterns if any(matching_paths(root, pattern))]:
            found[task] = matching
    return found


def fitted_persons(store: DatasetStore, name: str) -> set[int] | None:
    """The persons of a dataset to which models were fitted; None without such models, or without identifiers."""
    with suppress(DatasetError):
        if is_regular_file(store.path(name)) and fitted_models(store, [name]):
            shard = store.load(name, exact=False)
            parts = (shard.train.units, held_out(shard).units)
            if shard.unit and shard.train.units is not None:
                return {person for units in parts if units is not None for person in units.tolist()}
    return None


def kept_model_warnings(store: DatasetStore, name: str, earlier: set[int] | None = None) -> list[str]:
    """After a dataset was replaced or removed. The node cannot tell an erasure from an update, so the models stay.

    `earlier` is the `fitted_persons` before a replacement. If all of them are still there, nobody was erased.
    """
    root = shlex.quote(str(store.home.root.absolute()))
    files = [f"{root}/{pattern}" for patterns in fitted_models(store, [name]).values() for pattern in patterns]
    if not files:
        return []
    text = (
        f"the personalised and local-only models that were fitted to the earlier records of dataset {name} stay on "
        "this machine. A running node may fit them again to the new records, so check their scores before you predict"
    )
    if earlier and earlier <= (fitted_persons(store, name) or set()):
        return [text]
    return [f"{text}. If people must be erased, stop the node and run `rm -f {' '.join(files)}`"]
