"""Retired names of `bflnode.node.tasks.recipe_task` and `bflnode.node.testnets.models`."""

import logging
from pathlib import Path

from bflnode.fl.data.manifest import RecipeSpec
from bflnode.fl.data.samples import Shard
from bflnode.node.tasks.recipe_task import RecipeSite, start_recipe
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.node.testnets.models import dataset_path

_log = logging.getLogger("bflnode.node.tasks.recipe_task")


def recipe_start(
    settings: TaskSettings, folder: Path, python: str | Path | None = None, data: Path | None = None
) -> tuple[RecipeSpec, bytes]:
    """The recipe's description and initial weights. Runs the recipe, unless `initial` describes it."""
    start = start_recipe(settings, folder, RecipeSite(python, data))
    for warning in start.warnings:
        _log.warning("%s", warning)
    return start.spec, start.weights


def describe_for_dataset(settings: TaskSettings, python: str, data: Shard | Path) -> tuple[RecipeSpec, bytes]:
    """`recipe_start` with one node's dataset, which some Flower clients read before they build their model."""
    with dataset_path(data) as path:
        return recipe_start(settings, Path(), python, path)
