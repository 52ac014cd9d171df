"""Faults of a home's datasets, models, encoders and recipes, for `doctor` and the debug dump. No recipe is run."""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.fl.data.folder_dataset import folder_fault
from bflnode.fl.data.manifest import FIRST_VERSION
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.encoders import load_encoder
from bflnode.fl.recipes.folder import stored_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.tables.schemas.labels import doubtful_classes
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED
from bflnode.node.config.home import Home, HomeError
from bflnode.node.ingest.datasets import summary
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.journal import Journal
from bflnode.node.models.stored_models import RESTORE_ADVICE, DamagedModelError, stored_models
from bflnode.node.owner.lost_files import has_lost_entries, release_holds
from bflnode.node.owner.privacy_faults import findings
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.checks import require_known_policies
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.support.formatting import short
from bflnode.storage.errors import StorageError


@dataclass(frozen=True, slots=True)
class DataFault:
    """A fault of a `dataset`, `model`, `encoder`, `recipe` or `privacy`, or a kind of `Finding`, with the next step."""

    kind: str
    text: str
    advice: str


def data_faults(home: Home) -> list[DataFault]:
    """All faults; raises `HomeError` if the settings cannot be read."""
    store = DatasetStore.of(home)
    faults = [fault for name in store.names() for fault in _dataset_faults(store, name)]
    faults += _model_faults(home)
    return [*faults, *_recipe_faults(RecipeStore(home), store.names()), *_privacy_faults(store)]


def recipe_access(home: Home) -> list[str]:
    """One sentence for each approved recipe on what it can reach; `data_faults` reports a damaged approval."""
    try:
        return [f"recipe {one.name} ({one.digest[:12]}) {one.reach}" for one in RecipeStore(home).approvals()]
    except DatasetError:
        return []


def _model_faults(home: Home) -> Iterator[DataFault]:
    for stored in (*stored_models(home, PERSONALISED), *stored_models(home, LOCAL_ONLY)):
        text = f"the {stored.kind} model of task {short(stored.task)}"
        file = f"data/own/{short(stored.task)}*{stored.path.suffix}"  # a debug dump must not have the id
        try:
            stored.check()
        except FileNotFoundError:  # the running node has replaced it
            continue
        except OSError as error:
            yield DataFault("model", f"{text} cannot be read ({file}): {error.strerror}", "check disk and permissions")
        except DamagedModelError:
            yield DataFault("model", f"{text} is damaged ({file})", RESTORE_ADVICE)


def _privacy_faults(store: DatasetStore) -> list[DataFault]:
    """The chain is not opened, since the node may be stuck; the recipes' logs show which tasks had a recipe."""
    home = store.home
    if not home.genesis_file.exists():
        return []
    try:
        require_known_policies(store)
    except (HomeError, StorageError) as error:
        return [DataFault("privacy", "the datasets' policies cannot be applied", str(error))]
    try:
        journal, recipes = Journal(home.rounds), RecipeStore(home)
        faults = [DataFault("privacy", *text.partition(": ")[::2]) for text in release_holds(store)]
        if has_lost_entries(store):
            text = (
                f"the privacy ledger {home.privacy_ledger} has lost entries, so rejections and the audit trail may be "
                "incomplete; the node recovers the spent privacy budget from the chain"
            )
            advice = "repeat your rejections of open tasks with `bflnode task reject`, and keep earlier data reports"
            faults.append(DataFault("privacy", text, advice))
        recipe_tasks = filter(recipes.has_run, dict.fromkeys(entry.task for entry in journal.entries()))
        found = findings(Gate(store), genesis_context(home, home.load_genesis()), list(recipe_tasks))
    except (DatasetError, HomeError, StorageError) as error:
        return [DataFault("privacy", "the datasets' policies cannot be compared", str(error))]
    return faults + [DataFault(finding.kind, finding.text, finding.advice) for finding in found]


def _dataset_faults(store: DatasetStore, name: str) -> Iterator[DataFault]:
    add_again = f"`bflnode data add {name} SOURCE --force`"
    try:
        found = summary(store.path(name))
    except DatasetError as error:
        yield DataFault("dataset", f"dataset {name}: {error}", add_again)
        return
    if found.folder is not None and (fault := folder_fault(found.folder)):
        yield DataFault("dataset", f"dataset {name}: {fault}", f"restore the folder, or run {add_again}")
    if found.is_table:
        try:
            store.for_private_use(name)
        except DatasetError as error:
            yield DataFault("dataset", f"dataset {name} has the keys of another home", str(error))
    has_own_classes = found.schema == NO_BLOB and found.folder is None
    if has_own_classes and (text := doubtful_classes(found.class_names, found.histogram)):
        yield DataFault("dataset", f"dataset {name} {text}", f"if so, correct the task's classes and run {add_again}")
    if found.preprocessing.version == FIRST_VERSION:
        yield DataFault(
            "dataset",
            f"dataset {name} was read with input version 1: DICOM files with MONOCHROME1, padding or lookup tables may "
            "have wrong pixels",
            "keep it only for models from before edition 5; to train on it, run "
            "`bflnode data add NAME SOURCE --task TASK`",
        )
    if found.preprocessing.encoder is not None:
        try:
            load_encoder(found.preprocessing.encoder)
        except DatasetError as error:
            yield DataFault("encoder", f"dataset {name} trains, but predictions need its encoder", str(error))


def _recipe_faults(recipes: RecipeStore, datasets: tuple[str, ...]) -> Iterator[DataFault]:
    add_again = "run `bflnode recipe add` again"
    try:
        for approval in recipes.approvals():
            recipe = f"recipe {approval.name} ({approval.digest[:12]})"
            if stored_digest(recipes.place(approval.architecture_id) / "code") != approval.digest:
                yield DataFault("recipe", f"{recipe} was changed after its approval, and will not run", add_again)
            if approval.python and shutil.which(approval.python) is None:
                yield DataFault("recipe", f"{recipe} lacks its interpreter {approval.python}", add_again)
            try:
                recipes.sandbox(approval)
            except RecipeError as error:
                yield DataFault("recipe", f"{recipe} will not run", str(error))
            for name in sorted(approval.datasets.keys() - datasets):
                yield DataFault("recipe", f"{recipe} lacks its dataset {name}", f"`bflnode data add {name} SOURCE`")
    except (DatasetError, RecipeError) as error:
        yield DataFault("recipe", str(error), add_again)
