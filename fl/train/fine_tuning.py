"""What a client makes of a shared model for itself: one near it, which fits the client's own data and never leaves it.

Such a model was trained without a prior (see `dp.dp_sgd`), so how frequent classes are here must be added. And
clients differ: what speaks for a class at one says less at another. A client with many samples goes further from the
shared model than one with few. Importing this imports torch.
"""

import copy

import numpy as np
import torch
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.inference import representations
from bflnode.fl.models.networks import Classifier

from .prior import WithPrior, fitted_prior

NEARNESS = 60.0
"""How strongly the shared weights hold: the penalty is half of this times the squared distance, and a sample adds its
loss in nats. Of 10, 30, 60, 120 and 300 it is best on training data of the four heart disease hospitals."""

MAX_SAMPLES = 10_000
"""More don't move so few weights: then as many are taken from all over the data."""

MAX_CODE = 1000
"""With longer codes there are too many weights to fit, and what predicts differs in its prior alone."""

SURELY_SOUND = 1e4
"""Magnitude of codes up to which equations can be solved; those of tables are below 10, and a hostile model's may be
anything."""

STEPS = 50
"""Most in which the weights are found: milliseconds with hundreds of samples."""

SETTLED = 1e-4
"""They are found once a step changes none by more."""


def own_model(classifier: Classifier, data: LabelledData) -> WithPrior:
    """The classifier with a decision layer that fits the data better, and with the prior that is fitted then.

    The weights are the most likely ones if they are normally distributed around the shared ones. Each step solves
    equations whose curvature is an upper bound, so the likelihood never falls (Böhning 1992, "Multinomial logistic
    regression algorithm").
    """
    prior = fitted_prior(classifier, data)
    if classifier.decision.in_features > MAX_CODE:
        return prior
    stride = -(-len(data) // MAX_SAMPLES)
    labels = data.labels[::stride]
    codes = representations(classifier, data.inputs[::stride]).reshape(len(labels), -1).astype(np.float64)
    if not np.abs(codes).max() < SURELY_SOUND:
        return prior
    own = Classifier(classifier.representation, copy.deepcopy(classifier.decision))
    with torch.no_grad():
        weight = own.decision.weight
        shared = weight.cpu().numpy().astype(np.float64)
        constants = (own.decision.bias + prior.log_prior).cpu().numpy().astype(np.float64)
        weight.copy_(torch.from_numpy(shared + _change(codes, labels, codes @ shared.T + constants)))
    return fitted_prior(own, data)


def _change(codes: NDArray[np.float64], labels: NDArray[np.int64], logits: NDArray[np.float64]) -> NDArray[np.float64]:
    """What to add to the weights, (classes, code length)."""
    inputs = np.column_stack([codes, np.ones(len(codes))])
    holds = np.append(np.full(codes.shape[1], NEARNESS), 1.0)[:, None]
    curvature = np.linalg.inv(inputs.T @ inputs / 2 + np.diag(holds[:, 0]))
    truth = np.eye(logits.shape[1])[labels]
    change = np.zeros((inputs.shape[1], logits.shape[1]))
    for _ in range(STEPS):
        values = logits + inputs @ change
        odds = np.exp(values - values.max(axis=1, keepdims=True))
        excess = odds / odds.sum(axis=1, keepdims=True) - truth
        step = curvature @ (inputs.T @ excess + holds * change)
        change -= step
        if np.abs(step).max() < SETTLED:
            break
    return change[:-1].T
