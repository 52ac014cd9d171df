"""The default minimum of optimiser steps per round, for every entry point.

The default epochs give a site with one batch five steps per round, which leaves most models behind training alone.
`benchmarks.min_steps` measures what more steps gain and cost.
"""

from bflnode.fl.models.architectures import CONVNET
from bflnode.fl.models.task_model import TaskModel

from .conflicts import trains_with_prior
from .task_file import TaskSettings, Training

MIN_STEPS = 20
"""Enough under the default strategy, whose momentum lengthens each round, and for a linear model of features."""

PLAIN_MIN_STEPS = 100
"""What a small network needs under any other strategy. Twenty steps recover only half of its loss."""

LARGE_MODEL_BYTES = 10**7
"""A recipe's larger model counts as a ResNet, whose hundred steps can take ten CPU minutes."""

_NORMALISED = (CONVNET, "resnet18")
"""With normalisation layers, these match training alone in the default epochs."""


def model_min_steps(model: TaskModel, *, has_prior: bool, is_tabular: bool) -> int:
    """The minimum for a model that takes gradient steps without noise; 0 if it gets none.

    Args:
        model: built in, or a recipe's.
        has_prior: whether the strategy is `prior-rows`, with its momentum and label prior.
        is_tabular: whether the task has a schema.
    """
    kind, recipe = model.id.partition("/")[0], model.manifest.recipe
    if is_tabular:
        return MIN_STEPS if kind == "linear" else 0  # an `mlp` overfits a few hundred rows
    if recipe is None:
        if has_prior or model.manifest.preprocessing.encoder is not None:
            return MIN_STEPS
        return 0 if kind in _NORMALISED else PLAIN_MIN_STEPS
    if (module := recipe.module or recipe.loop) is None:
        return 0  # an app or another framework's model, whose epoch may mean anything
    if has_prior and recipe.module is not None and (module.head or module.scores):
        return MIN_STEPS
    # A frozen base is not in the model's size, and can be far larger.
    return 0 if module.frozen or model.size_bytes > LARGE_MODEL_BYTES else PLAIN_MIN_STEPS


def default_min_steps(settings: TaskSettings, model: TaskModel) -> int:
    """The minimum for resolved settings; 0 if the requester has chosen how long sites train, or they take no steps."""
    is_chosen = settings.training.epochs != Training().epochs or settings.is_given("min_steps")
    if is_chosen or settings.epsilon or settings.evaluate or not settings.trains_locally:
        return 0
    return model_min_steps(model, has_prior=trains_with_prior(settings), is_tabular=settings.columns is not None)
