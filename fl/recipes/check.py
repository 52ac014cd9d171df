"""A local trial of a recipe, with the calls that a node makes in a learning round."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.tensors.weights import expected_size

from .installation import Installation, RecipeConfig
from .learner import count_samples, describe, recipe_learner
from .runner.channel import WARNING_PREFIX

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


def check_recipe(
    installation: Installation, data: Path, config: RecipeConfig, progress: Callable[[str], None]
) -> CheckReport:
    """Build the model, train it for one round and evaluate it; raises `RecipeError`."""
    progress("building the model")
    spec, initial = describe(installation, config, data)
    learner = recipe_learner(installation, spec)
    progress("evaluating the initial model")
    before = learner.evaluate(initial, data, config)
    progress("training one round")
    started = time.monotonic()
    trained, training = learner.train(initial, data, config)
    training_s = time.monotonic() - started
    progress("evaluating the trained model")
    after, again = learner.evaluate(trained, data, config), learner.evaluate(initial, data, config)
    progress("counting the training samples")
    samples = count_samples(installation, data, config)
    lines = Path(installation.log).read_text(errors="replace").splitlines()
    warnings = list(dict.fromkeys(line.partition(WARNING_PREFIX)[2] for line in lines if WARNING_PREFIX in line))
    if all(np.array_equal(trained[name], initial[name]) for name in initial):
        warnings.append("training changed no exchanged tensor: train the given model in place")
    elif after["loss"] >= before["loss"]:
        warnings.append("the test loss did not fall: try another learning rate")
    if abs(again["loss"] - before["loss"]) > LOSS_TOLERANCE:
        warnings.append(
            "the same weights gave two different losses, which rules out Shapley pay: "
            "look for unseeded randomness, or trained tensors that are not exchanged"
        )
    sizes = (len(spec.tensors), spec.table.elements, expected_size(spec.table))
    return CheckReport(spec.name, spec.digest, *sizes, samples, before, training, after, training_s, tuple(warnings))
