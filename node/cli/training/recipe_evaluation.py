"""`model eval` for a recipe task: runs the approved recipe on the approved dataset."""

from pathlib import Path

from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.tensors.weights import parse
from bflnode.node.actions.prediction.own_predictor import data_path, open_recipe
from bflnode.node.api.learning_types import Model
from bflnode.node.config.home import Home

from .chosen_model import path_of
from .predictor import warn


def evaluate_recipe(home: Home, found: Model) -> tuple[str, Metrics]:
    """The dataset's name, and the recipe's metrics on its test split.

    Raises:
        ValueError: the recipe is not approved for this use, or it failed.
    """
    with open_recipe(home, found, notify=warn) as run:
        tensors = parse(Path(path_of(found)).read_bytes(), run.learner.spec.table)
        return run.dataset, run.learner.measure(tensors, data_path(run), run.config, is_optional=False)
