"""Faults of a home's datasets, encoders and recipes, for `doctor` and the debug dump. No recipe is run."""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass

from bflnode.fl.encoders import load_encoder
from bflnode.fl.folder_dataset import folder_fault
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.samples import DatasetError
from bflnode.node.config.home import Home
from bflnode.node.data.datasets import summary
from bflnode.node.data.recipes import RecipeStore
from bflnode.node.privacy.store import DatasetStore


@dataclass(frozen=True, slots=True)
class DataFault:
    """A fault of a `dataset`, an `encoder` or a `recipe`, with the next step."""

    kind: str
    text: str
    advice: str


def data_faults(home: Home) -> list[DataFault]:
    """All faults; raises `HomeError` if the settings cannot be read."""
    store = DatasetStore.of(home)
    faults = [fault for name in store.names() for fault in _dataset_faults(store, name)]
    return [*faults, *_recipe_faults(RecipeStore(home), store.names())]


def _dataset_faults(store: DatasetStore, name: str) -> Iterator[DataFault]:
    add_again = f"`bflnode data add {name} SOURCE --force`"
    try:
        found = summary(store.path(name))
    except DatasetError as error:
        yield DataFault("dataset", f"dataset {name}: {error}", add_again)
        return
    if found.folder is not None and (fault := folder_fault(found.folder)):
        yield DataFault("dataset", f"dataset {name}: {fault}", f"restore the folder, or run {add_again}")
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
            if recipe_digest(recipes.place(approval.architecture_id) / "code") != approval.digest:
                yield DataFault("recipe", f"{recipe} was changed after its approval, and will not run", add_again)
            if approval.python and shutil.which(approval.python) is None:
                yield DataFault("recipe", f"{recipe} lacks its interpreter {approval.python}", add_again)
            for name in sorted(approval.datasets.keys() - datasets):
                yield DataFault("recipe", f"{recipe} lacks its dataset {name}", f"`bflnode data add {name} SOURCE`")
    except (DatasetError, RecipeError) as error:
        yield DataFault("recipe", str(error), add_again)
