"""A local trial of a recipe, with the calls that a node makes in a learning round."""

import json
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.recipe_settings import Value
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.tensors.weights import Tensors, expected_size
from bflnode.fl.train.settings import REGULARISED, TrainingOptions

from .check_steps import try_steps
from .declaration import Declaration, declare, logged_warnings
from .folder import left_out_note
from .installation import Installation, RecipeConfig
from .learner import RecipeLearner, count_samples, describe, recipe_learner
from .own_model import request_round
from .settings import resolve_settings

LOSS_TOLERANCE = 1e-5
"""Validators accept this difference between two evaluations of one model."""


@dataclass(frozen=True, slots=True)
class CheckReport:
    """The result of a trial; `before` and `after` are the test metrics around one round of training."""

    name: str
    digest: str
    tensors: int
    parameters: int
    size_bytes: int
    samples: int
    before: Metrics
    training: Metrics
    after: Metrics
    training_s: float
    warnings: tuple[str, ...]
    declaration: Declaration = field(default_factory=Declaration)
    settings: Mapping[str, Value] = field(default_factory=dict)
    module: ModuleSpec | None = None


def check_recipe(
    installation: Installation, data: Path, config: RecipeConfig, progress: Callable[[str], None]
) -> CheckReport:
    """Build the model, train and evaluate it, and see whether a second round changes it; raises `RecipeError`."""
    settings = resolve_settings(Path(installation.folder), tuple(json.loads(installation.settings).items()))
    progress("building the model")
    spec, initial = describe(installation, config, data)
    declaration = declare(installation, config, data)
    learner = recipe_learner(installation, spec)
    if spec.module is not None:
        try_steps(learner, initial, data, config)  # for the same messages as before a publication
    progress("evaluating the initial model")
    before = learner.measure(initial, data, config)
    progress("training one round")
    started = time.monotonic()
    trained, training = learner.train(initial, data, config)
    training_s = time.monotonic() - started
    progress("evaluating the trained model")
    after, again = learner.measure(trained, data, config), learner.measure(initial, data, config)
    progress("training a second round")
    retrained = _second_round(learner, trained, data, replace(config, round=config.round + 1))
    progress("counting the training samples")
    samples = count_samples(installation, data, config)
    warnings = [*logged_warnings(installation), *filter(None, [left_out_note(Path(installation.folder))])]
    if declaration.refusal:
        warnings.append(
            f"the aggregation of {declaration.strategy} is not supported, because {declaration.refusal}: a task must "
            'choose its own, such as combination = "mean"'
        )
    has_loss = all("loss" in metrics for metrics in (before, after, again))
    if not has_loss:
        lacking = "reports no metric named loss" if before else "does not evaluate, or reports no single number"
        warnings.append(f"the recipe {lacking}: it can train, but not with Shapley pay")
    if all(np.array_equal(trained[name], initial[name]) for name in initial):
        warnings.append("training changed no exchanged tensor: train the given model in place")
    elif all(np.array_equal(trained[name], retrained[name]) for name in trained):
        warnings.append(
            "a second round gave the same model: an unchanged model earns nothing, and the task ends as converged "
            "once no site's model changes"
        )
    elif has_loss and after["loss"] >= before["loss"]:
        warnings.append("the test loss did not fall: try another learning rate")
    if has_loss and abs(again["loss"] - before["loss"]) > LOSS_TOLERANCE:
        warnings.append(
            "the same weights gave two different losses, which rules out Shapley pay: "
            "look for unseeded randomness, or trained tensors that are not exchanged"
        )
    sizes = (len(spec.tensors), spec.table.elements, expected_size(spec.table))
    report = CheckReport(spec.name, spec.digest, *sizes, samples, before, training, after, training_s, tuple(warnings))
    return replace(report, declaration=declaration, settings=settings, module=spec.module)


def _second_round(learner: RecipeLearner, start: Tensors, data: Path, config: RecipeConfig) -> Tensors:
    """A classifier that bflnode trains is also personalised, as with the default method."""
    if learner.spec.module is None or not learner.spec.module.head:
        return learner.train(start, data, config)[0]
    training = TrainingOptions(local_training=REGULARISED).for_task()
    return request_round(learner, {"start": start}, data, config, training).models["trained"]
