"""Decides whether a recipe gets a dataset's records outside a task: for a draft, or for `recipe check`."""

import logging
from contextlib import suppress
from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, load_shard, save_shard
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.config.home import Home, expanded
from bflnode.node.data.datasets import SUFFIX, recipe_input, summary
from bflnode.node.data.recipes import RecipeStore
from bflnode.node.privacy.context import Context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.errors import disk_errors

from .datasets import open_datasets

_log = logging.getLogger(__name__)

STAND_IN_SAMPLES = 8
"""Enough for a trial batch, and independent of the dataset's size."""


def require_code_access(home: Home, path: Path, *, is_published: bool) -> None:
    """Raise `PolicyError` if a path has records of one of the home's datasets that the gate keeps from recipes.

    `is_published` says whether the recipe's output goes into a task of this home.
    """
    store, context = DatasetStore.of(home), Context()
    names = [name for name in store.names() if _overlaps(store.path(name), path)]
    if names and home.genesis_file.is_file():
        store, context, _ = open_datasets(home, is_writing=False)
    for name in names:
        Gate(store).check_code_access(context, name, home.load_account() if is_published else None)


def draft_data(home: Home, name: str, recipe: str, drafts: Path, *, is_chosen: bool) -> Path | None:
    """The data with which a recipe builds an initial model, which is then published.

    Args:
        home: the requester's.
        name: its dataset.
        recipe: the folder of the code.
        drafts: a folder for generated samples.
        is_chosen: whether the owner has named the dataset or written the code. Otherwise the code needs an approval.

    Returns:
        The dataset if the gate allows it. Otherwise generated samples of its form, or None for a folder or a table.
    """
    file = DatasetStore.of(home).path(name)
    try:
        require_code_access(home, recipe_input(file), is_published=True)
        if not is_chosen:
            _require_approval(home, name, recipe)
    except PolicyError as refusal:
        _log.warning("the recipe builds its initial model without your records, because %s", refusal)
        known = summary(file)
        return None if known.folder or known.is_table else _write_stand_in(file, drafts / f"generated-{name}{SUFFIX}")
    return recipe_input(file)


def _require_approval(home: Home, name: str, recipe: str) -> None:
    if (home.root.parent / "testnet.json").is_file():  # whose owner approves its code at every site
        return
    with suppress(RecipeError):  # drafting reports it
        digest = recipe_digest(expanded(recipe))
        if any(one.digest == digest and name in one.datasets for one in RecipeStore(home).approvals()):
            return
    raise PolicyError(f"it is not approved for dataset {name}: if it needs them, give data={name!r}")


def _write_stand_in(dataset_file: Path, path: Path) -> Path:
    """Only the shape, type and class names come from the dataset. Zeros and ones are valid pixels and tokens."""
    real = load_shard(dataset_file, exact=False).train
    count = max(STAND_IN_SAMPLES, len(real.class_names))
    inputs = np.random.default_rng(0).integers(2, size=(count, *real.inputs.shape[1:]), dtype=np.uint8)
    labels = np.arange(count) % len(real.class_names)
    samples = LabelledData(inputs.astype(real.inputs.dtype), labels, real.class_names)
    with disk_errors(path, "writing generated samples"):
        path.parent.mkdir(exist_ok=True)
        save_shard(path, Shard(samples, samples))
    return path


def _overlaps(dataset_file: Path, path: Path) -> bool:
    records, given = dataset_file.resolve(), path.resolve()
    with suppress(DatasetError):  # a damaged dataset must not block other data
        records = recipe_input(dataset_file).resolve()
    return records.is_relative_to(given) or given.is_relative_to(records)
