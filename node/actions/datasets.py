"""Opens a home's datasets for a change or for a recipe, whether its node runs or not."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import DatasetError
from bflnode.node.api.errors import UnreachableError
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration, shard_path
from bflnode.node.ingest.datasets import SUFFIX, recipe_input, summary
from bflnode.node.owner.approvals import load_gate
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.task_form import module_form
from bflnode.node.privacy.gate import Gate
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.storage.durable import is_regular_file
from bflnode.storage.errors import StorageError

from .errors import OperationError
from .prediction.fingerprints import record_held_models


def open_gate(home: Home, reader: Reader, *, is_writing: bool = True) -> tuple[Gate, GateContext]:
    """The gate of a home, and its context as the node sees it."""
    return load_gate(home, reader, is_writing=is_writing)


def open_datasets(home: Home, *, is_writing: bool = True) -> tuple[DatasetStore, GateContext, list[str]]:
    """The datasets, their context and warnings. A withdrawal must work even if the chain cannot be read.

    With `is_writing`, the site's models are fingerprinted first, because a change of data deletes or alters them.
    """
    warnings = []
    if home.chain.exists():
        try:
            with open_reader(home) as reader:
                gate, context = open_gate(home, reader, is_writing=is_writing)
                if is_writing:
                    record_held_models(home, reader, context)
            return gate.store, context, []
        except (UnreachableError, StorageError, OperationError) as error:
            warnings.append(str(error))
    if is_writing:
        try:
            record_held_models(home, None, GateContext())
        except StorageError as error:
            warnings.append(f"this node may not recognise its exported models if you publish them: {error}")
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


def require_code_access(home: Home, path: Path, *, is_published: bool) -> None:
    """Raise `PolicyError` if a path has records of one of the home's datasets that the gate keeps from recipes.

    `is_published` says whether the recipe's output goes into a task of this home.
    """
    store, context = DatasetStore.of(home), GateContext()
    names = [name for name in store.names() if any(_overlaps(one, path) for one in _files(store, name))]
    if names and is_regular_file(home.genesis_file):
        store, context, _ = open_datasets(home, is_writing=False)
    for name in names:
        Gate(store).check_code_access(context, name, home.load_account() if is_published else None)


def preparation_of(home: Home, path: Path) -> Callable[[ModuleSpec], Path] | None:
    """If a path is a dataset's file, the function that gives it as a task with a recipe's model would get it."""
    store = DatasetStore.of(home)
    if (name := next((one for one in store.names() if store.path(one).resolve() == path.resolve()), None)) is None:
        return None

    def prepare(module: ModuleSpec) -> Path:
        form, known = module_form(module), summary(path)
        if misfit := form.class_misfit(known, is_named=True):
            raise OperationError(f"dataset {name} {misfit}")
        try:
            return store.in_form(name, replace(form, class_names=form.class_names or known.class_names))
        except DatasetError as error:
            raise OperationError(str(error)) from error

    return prepare


def _files(store: DatasetStore, name: str) -> list[Path]:
    return [store.path(name), *store.views.files(name)]


def _overlaps(dataset_file: Path, path: Path) -> bool:
    records, given = dataset_file.resolve(), path.resolve()
    with suppress(DatasetError):  # a damaged dataset must not block other data
        records = recipe_input(dataset_file).resolve()
    return records.is_relative_to(given) or given.is_relative_to(records)
