"""Personalises a `trees` model at a site: its base score moves towards the site's own rows, and the trees stay."""

from collections.abc import Callable

import numpy as np

from bflnode.fl.data.samples import Inputs, LabelledData
from bflnode.fl.models.forest import forest_outputs
from bflnode.fl.sums.linalg import Array
from bflnode.fl.tensors.weights import Tensors

from .histograms import probabilities

MAX_ROWS = 20_000
"""Enough to estimate an intercept. A larger dataset is sampled."""

PRECISION = 25.0
"""Of the normal prior on a site's offset: a standard deviation of 0.2 logits, or of 0.2 residual deviations."""

NEWTON_STEPS = 8
"""The loss is convex, and each step is bounded by one logit."""


def with_site_intercept(
    model: Tensors, train: LabelledData, apply: Callable[[Tensors, Inputs], Array] = forest_outputs
) -> Tensors:
    """The model with the most probable bias for the site's training rows. `apply` gives its outputs."""
    if len(train) > MAX_ROWS:
        train = train.take(np.sort(np.random.default_rng(0).choice(len(train), MAX_ROWS, replace=False)))
    outputs, offsets = apply(model, train.inputs), np.zeros(train.classes)
    if train.targets is not None:
        offsets += (train.targets - outputs[:, 0]).sum() / (len(train) + PRECISION)
    else:
        precision = 2 * PRECISION  # a contrast of two classes has twice the variance
        for _ in range(NEWTON_STEPS):
            expected = probabilities(outputs + offsets)
            gradient = np.array(train.histogram()) - expected.sum(axis=1) - precision * offsets
            hessian = np.diag(expected.sum(axis=1) + precision) - expected @ expected.T
            offsets += np.linalg.solve(hessian, gradient).clip(-1, 1)
    return {**model, "decision.bias": (model["decision.bias"] + offsets).astype(np.float32)}
