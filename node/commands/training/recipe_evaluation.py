"""`model eval` for a recipe task: runs the approved recipe on the approved dataset."""

import shutil
import tempfile
from dataclasses import replace
from pathlib import Path

import click

from bflnode.consensus.codec.keys import parse_account
from bflnode.fl.recipes.learner import RecipeConfig, RecipeError, recipe_learner, stop_processes
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.tensors.weights import parse
from bflnode.node.api.learning_types import Model
from bflnode.node.commands.console.options import reading
from bflnode.node.commands.console.output import printable
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.data.datasets import recipe_input
from bflnode.node.data.model_files import task_model_of
from bflnode.node.data.recipes import RecipeStore
from bflnode.node.state.privacy_ledger import bound_dataset

from .chosen_model import dataset_file, path_of


def evaluate_recipe(home: Home, found: Model) -> tuple[str, Metrics]:
    """The dataset's name, and the recipe's metrics on its test split.

    Raises:
        ValueError: the recipe is not approved for this use, or it failed.
    """
    recipe, store = task_model_of(found).manifest.recipe, RecipeStore(home)
    assert recipe is not None, "callers check the architecture id"
    with reading(home) as reader:
        task = reader.task(found["task"])
    approved = (name for one in store.approvals() if one.digest == recipe.digest for name in one.datasets)
    name = bound_dataset(home, found["task"]) or next(approved, FIRST)
    requester = None if task["number"] < len(home.load_genesis().tasks) else parse_account(task["requester"])
    installation = store.installation(
        recipe.architecture_id, bytes.fromhex(task["id"]), requester, name, recipe.settings
    )
    tensors = parse(Path(path_of(found)).read_bytes(), recipe.table)
    training, settings = load_configuration(home).training, task["specification"]
    config = RecipeConfig(
        round=max(1, found["round"]),
        epochs=settings["epochs"],
        batch_size=settings["batch_size"],
        learning_rate=settings["learning_rate_micro"] / 1e6,
        device=training.device,
        threads=training.threads,
        rounds=settings["rounds"],
    )
    state, log = Path(installation.state), str(Path(installation.log).with_suffix(".eval.log"))
    state.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    # The node may be training with the same state, which an evaluation must not change.
    with tempfile.TemporaryDirectory(prefix="eval-", dir=state.parent) as copy:
        if state.is_dir():
            shutil.copytree(state, copy, symlinks=True, dirs_exist_ok=True)
        try:
            learner = recipe_learner(replace(installation, state=copy, log=log), recipe)
            return name, learner.measure(tensors, recipe_input(dataset_file(home, name)), config, is_optional=False)
        except RecipeError as error:
            for line in error.output.splitlines():
                click.echo(printable(line), err=True)
            raise
        finally:
            stop_processes(log)
