"""Opens a home's datasets for a change, whether its node runs or not."""

from pathlib import Path

from bflnode.node.api.errors import UnreachableError
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration, shard_path
from bflnode.node.data.datasets import SUFFIX
from bflnode.node.privacy.context import Context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.owner.setup import genesis_context
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.stewardship.approvals import load_gate
from bflnode.storage.errors import StorageError

from .errors import OperationError


def open_gate(home: Home, reader: Reader, *, is_writing: bool = True) -> tuple[Gate, Context]:
    """The gate of a home, and its context as the node sees it."""
    if "approval" not in reader.status():
        raise OperationError(f"an older version, which enforces no dataset policies, runs on {home.root}: restart it")
    return load_gate(home, reader, is_writing=is_writing)


def open_datasets(home: Home, *, is_writing: bool = True) -> tuple[DatasetStore, Context, list[str]]:
    """The datasets, their context and warnings. A withdrawal must work even if the chain cannot be read."""
    warnings = []
    if home.chain.exists():
        try:
            with open_reader(home) as reader:
                gate, context = open_gate(home, reader, is_writing=is_writing)
            return gate.store, context, []
        except (UnreachableError, StorageError, OperationError) as error:
            warnings.append(str(error))
    return DatasetStore.of(home), genesis_context(home, home.load_genesis()), warnings


def dataset_file(home: Home, name: str) -> Path:
    """Where a data set of that name is kept.

    Raises:
        OperationError: it isn't the home's, but a file that `training.shard` names.
    """
    if name != FIRST:
        return home.data_sets / f"{name}{SUFFIX}"
    path = shard_path(home, load_configuration(home))
    if path != home.shard:
        raise OperationError(
            f"the setting training.shard points to {path} for this dataset: change that file yourself, or change the "
            "setting"
        )
    return path
