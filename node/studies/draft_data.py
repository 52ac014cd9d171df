"""Chooses the data with which a notebook's recipe builds its initial model."""

import logging
from contextlib import suppress
from pathlib import Path

from bflnode.fl.data.samples import load_shard, save_shard
from bflnode.fl.data.stand_in import stand_in
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.actions.datasets import require_code_access
from bflnode.node.config.home import Home, expanded
from bflnode.node.ingest.datasets import SUFFIX, recipe_input, summary
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.errors import disk_errors

from .errors import SettingsError

_log = logging.getLogger(__name__)


def draft_data(home: Home, name: str, recipe: str, drafts: Path, *, is_chosen: bool) -> Path | None:
    """The data with which a recipe builds an initial model, which is then published.

    Args:
        home: the requester's.
        name: its dataset.
        recipe: the folder of the code.
        drafts: a folder for generated samples.
        is_chosen: whether the owner has named the dataset or written the code. Otherwise the code needs an approval.

    Returns:
        The dataset if the gate allows it. Otherwise generated samples of its form, or None for a folder, a table, or
        trees of tensors, whose lengths would reveal records.
    """
    file = DatasetStore.of(home).path(name)
    try:
        require_code_access(home, recipe_input(file), is_published=True)
        if not is_chosen:
            _require_approval(home, name, recipe)
    except PolicyError as refusal:
        _log.warning("the recipe builds its initial model without your records, because %s", refusal)
        known = summary(file)
        if known.folder or known.is_table or known.needs_own_model:
            return None
        return _write_stand_in(file, drafts / f"generated-{name}{SUFFIX}")
    return recipe_input(file)


def readable_paths(given: object, *, has_code: bool) -> tuple[Path, ...]:
    """The paths in the argument `sandbox_read`, with links resolved; raises `SettingsError`."""
    paths = tuple(expanded(str(one)).resolve() for one in (given if isinstance(given, list) else [given]))
    if paths and not has_code:
        raise SettingsError("`sandbox_read` belongs to your own model or a recipe: leave it out")
    if absent := [path for path in paths if not path.exists()]:
        raise SettingsError(f"{absent[0]} does not exist: give `sandbox_read` the path of a file or folder")
    return paths


def _require_approval(home: Home, name: str, recipe: str) -> None:
    if home.is_in_testnet():  # whose owner approves its code at every site
        return
    with suppress(RecipeError):  # drafting reports it
        digest = recipe_digest(expanded(recipe))
        if any(one.digest == digest and name in one.datasets for one in RecipeStore(home).approvals()):
            return
    raise PolicyError(f"it is not approved for dataset {name}: if it needs them, give data={name!r}")


def _write_stand_in(dataset_file: Path, path: Path) -> Path:
    generated = stand_in(load_shard(dataset_file, exact=False).train)
    with disk_errors(path, "writing generated samples"):
        make_private_folder(path.parent)
        save_shard(path, generated)
    return path
