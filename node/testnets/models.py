"""Encoders and recipes in a testnet, whose owner acts for all of its nodes.

Only the options `encoder` and `recipe` allow a download or run code. A task file or a network.toml never does.
"""

import logging
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.encoders import EncoderError, fetch_encoder, resolve_encoder
from bflnode.fl.encoders.catalogue import built_in
from bflnode.fl.encoders.store import REPOSITORY, installed_checkpoint
from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.recipes.process import interpreter
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, expanded
from bflnode.node.ingest.datasets import summary
from bflnode.node.ingest.recipe_sandbox import uses_sandbox
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.support.wait_notices import Notify
from bflnode.node.task_model import model_of
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.declared import Declared, declared_settings
from bflnode.node.tasks.notes import task_notes
from bflnode.node.tasks.publish import with_absolute_paths
from bflnode.node.tasks.recipe_task import RecipeSite, RecipeStart, recipe_errors, start_recipe
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.storage.blob_store import BlobStore

from .folder import TestnetOptions
from .task import flag_spelling

_log = logging.getLogger(__name__)


def with_model_settings(options: TestnetOptions) -> TestnetOptions:
    """The options with their encoder and recipe among the task settings."""
    if options.python and not options.recipe:
        raise TaskSettingsError("--python is the interpreter of a recipe: give --recipe, or leave it out")
    if options.node_config and not options.recipe:
        raise TaskSettingsError("--node-config is a setting of a recipe: give --recipe, or leave it out")
    if options.readable and not options.recipe:
        raise TaskSettingsError("--sandbox-read is for a recipe: give --recipe, or leave it out")
    named = {key: value for key in ("encoder", "recipe") if (value := getattr(options, key))}
    with recipe_errors():
        uses_sandbox(options.sandbox, options.readable)  # refuses a conflict
        python = options.python and interpreter(options.python)  # `testnet add` may run in another directory
    return replace(options, python=python, agreed={**options.agreed, **with_absolute_paths(named, Path())})


def recipe_site(options: TestnetOptions) -> RecipeSite:
    """Where a new testnet's recipe describes itself, before there is a home."""
    readable = tuple(map(Path, options.readable))
    return RecipeSite(options.python, node_config=options.node_config, sandbox=options.sandbox, readable=readable)


def require_approval(options: TestnetOptions, settings: Mapping[str, Any]) -> None:
    """Refuse a recipe that only a file names; raises `TaskSettingsError`."""
    if settings.get("recipe") and not options.recipe:
        raise TaskSettingsError(
            "the task has a recipe, which runs as code on this machine: review it, then give --recipe FOLDER"
        )


def refuse_code_on_one_table(options: TestnetOptions) -> None:
    """Raise `TaskSettingsError` if a recipe would get the table in `data`."""
    if options.recipe:
        raise TaskSettingsError(
            "a recipe reads a table by itself, so it cannot be divided: give --sites a file per node"
        )


def runs_in_containers(options: TestnetOptions) -> bool:
    """Whether containers can reach all that the nodes need: not a recipe's sites, nor its own interpreter."""
    return not (options.recipe and (options.is_founded or options.python))


def fetch_if_missing(options: TestnetOptions) -> None:
    """Download the encoder that the option names, unless it is installed; raises `EncoderError`."""
    name = options.encoder
    if not (built_in(name) or (REPOSITORY.fullmatch(name) and not expanded(name).is_dir())):
        return
    try:
        installed_checkpoint(resolve_encoder(name))
    except EncoderError:
        _log.warning("encoder %s is not installed: downloading it from the Hugging Face Hub", name)
        fetch_encoder(name)


@contextmanager
def dataset_path(data: Shard | Path) -> Iterator[Path]:
    """A dataset as a recipe reads it, in a temporary file if it is in memory."""
    if isinstance(data, Path):
        yield data
        return
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch, "shard.npz")
        save_shard(file, data)
        yield file


def start_with_dataset(
    settings: TaskSettings, options: TestnetOptions, data: Shard | Path, is_given: Callable[[str], bool] | None = None
) -> tuple[RecipeStart, Declared]:
    """Run the recipe with one node's dataset, which some clients read before they build their model; logs the notes."""
    with dataset_path(data) as path:
        notify = partial(_log.warning, "%s", extra={"is_progress": True})  # shown, but not kept as a note on the data
        start = start_recipe(settings, Path(), replace(recipe_site(options), data=path, notify=notify))
    declared = declared_settings(start.declaration, settings, flag_spelling, is_given)
    for text in (*start.warnings, *declared.notes):
        _log.warning("%s", text)
    return start, declared


def founding_model(home: Home) -> TaskModel:
    """The model of a testnet's own task."""
    task = home.load_genesis().tasks[0]
    return model_of(task.specification, task.terms, BlobStore(home.blobs, is_shared=True).get)


def approve_recipe(
    home: Home, options: TestnetOptions, partition: int, partitions: int, notify: Notify = _log.debug
) -> None:
    """Approve the testnet's recipe, if it has one, for a home's dataset and for contribution evaluation.

    Raises:
        TaskSettingsError: the recipe cannot read the dataset, or has changed since the testnet was created.
    """
    if not options.recipe:
        return
    recipe = founding_model(home).manifest.recipe
    assert recipe is not None, "the option sets the task's recipe"
    notify(f"checking the recipe at {home.root.name} ({partition + 1} of {partitions})")
    with recipe_errors(f"{home.root.name}: "):
        RecipeStore(home).add(
            Path(options.agreed["recipe"]),
            [FIRST],
            python=options.python,
            validates=True,
            node_config={"partition-id": partition, "num-partitions": partitions, **options.node_config},
            expected=recipe.digest,
            sandbox=options.sandbox,
            readable=recipe_site(options).readable,
        )
    if partition == 0 and recipe.loop is not None:
        _warn_of_other_shape(home, recipe.loop)


def _warn_of_other_shape(home: Home, loop: ModuleSpec) -> None:
    """Without `CLASSES`, an own loop's `INPUT_SHAPE` only concerns its export."""
    if loop.loads_data or loop.scores or len(loop.input_shape) != 3:
        return
    if (data := summary(home.shard)).folder is None and data.input_shape != loop.input_shape:
        _log.warning(
            "the recipe's train gets samples of shape %s, although its INPUT_SHAPE is %s: image files are converted "
            "only if recipe.py also lists the class names in CLASSES",
            data.input_shape,
            loop.input_shape,
        )


def log_notes(home: Home) -> None:
    """Log the warnings about a testnet's task. Those about approval do not apply, since every node has approved."""
    task, manifest = home.load_genesis().tasks[0], founding_model(home).manifest
    for note in task_notes(task.specification, task.terms, replace(manifest, recipe=None)):
        _log.warning("%s", note)
