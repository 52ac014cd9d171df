"""Heads that never leave a site: the personalised model of a task on class means, and its local-only baseline.

Both are linear stacks (Wolpert 1992, "Stacked generalization"): weighted sums of simple heads, with the weights that
minimise the site's leave-one-out log loss. With privacy units, a person's rows are left out together.

    head                                      prior weight: baseline   personalised
    ridge regression on the labels                          0.3         0.2
    the site's own class means                              0.7         0.3
    the site's log class counts                             0.5         0.7
    the global head                                                     0.7
    ridge regression on the global logits                              -0.2

The last head lets a site take back the part of the global logits that its own rows explain better.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.sums.linalg import Array
from bflnode.fl.tensors.arithmetic import rounded
from bflnode.fl.tensors.weights import Tensors

from .engine import self_influence
from .sums import EMBEDDING_NORM, Indices, Rows, chunks, contributions, directions, left_out_logits

BASELINE_PRIOR, PERSONALISED_PRIOR = (0.3, 0.7, 0.5), (0.2, 0.3, 0.7, 0.7, -0.2)
"""Means of the normal prior on the weights. All constants here were chosen on Banking77 and CIFAR-10."""

PRIOR_PRECISION = 10.0
"""Keeps the weights of a site with a few dozen rows near the prior."""

LOGIT_SCALE = 10.0
"""Brings one-hot targets and cosines to the size of logits."""

RIDGE, INTERCEPT_RIDGE = 0.5, 0.01
"""Penalties for embeddings of unit length. The second keeps the fit defined when the only person is left out."""

PSEUDO_COUNT = 0.1
"""Added to each class count, so that a class that the site lacks stays possible."""

MAX_ROWS, MAX_LOGITS = 50_000, 10**7
"""Limits on rows, and on rows times classes, which keep memory below 1 GB. A larger dataset is sampled."""

MAX_STACKED_LOGITS = 500_000
"""Rows times classes on which the five weights are fitted; more would not change them."""

MAX_WEIGHT = 1e3
"""A global model with larger weights is broken or malicious, and is ignored."""

MAX_STEPS, MAX_HALVINGS, TOLERANCE = 20, 20, 1e-3
"""Stopping criteria of Newton's method for the weights, which usually ends after five steps."""


@dataclass(frozen=True, slots=True)
class _Head:
    """Coefficients (classes, dimension + 1) with the bias last, and the rows' leave-one-out logits (rows, classes)."""

    coefficients: Array
    left_out: Array


def local_only(train: LabelledData) -> Tensors:
    """The `linear` weights that the site's training rows give without any other site."""
    return _stacked(train, None)


def blended(model: Tensors, train: LabelledData) -> Tensors:
    """The `linear` weights of a global head, blended with the site's training rows. They need no label prior."""
    if not len(train):
        return model
    is_usable = model["decision.weight"].any() and all(np.abs(part).max() < MAX_WEIGHT for part in model.values())
    return _stacked(train, model if is_usable else None)


def _stacked(train: LabelledData, model: Tensors | None) -> Tensors:
    generator, most = np.random.default_rng(0), min(MAX_ROWS, MAX_LOGITS // train.classes)
    if len(train) > most:
        train = train.take(np.sort(generator.choice(len(train), most, replace=False)))
    coefficients = np.zeros((train.classes, train.input_shape[-1] + 1))
    for rows in chunks(train, len(train)):  # one, unless there are no rows
        scored = generator.permutation(len(train))[: MAX_STACKED_LOGITS // train.classes]
        heads = [_Head(head.coefficients, head.left_out[scored]) for head in _heads(rows, train.classes, model)]
        logits = np.stack([head.left_out for head in heads], axis=-1)
        weights = _weights(logits, rows.labels[scored], BASELINE_PRIOR if model is None else PERSONALISED_PRIOR)
        coefficients = np.stack([head.coefficients for head in heads], axis=-1) @ weights
    slopes, biases = coefficients[:, :-1] / EMBEDDING_NORM, coefficients[:, -1]
    return {"decision.bias": rounded(biases), "decision.weight": rounded(slopes)}


def _heads(rows: Rows, classes: int, model: Tensors | None) -> Iterator[_Head]:
    """The heads in the order of their prior weights."""
    mean, one_hot = rows.inputs.mean(axis=0), np.eye(classes)[rows.labels]
    ridge, parts = _Ridge(rows, mean), contributions(rows, mean)
    yield ridge.fit(LOGIT_SCALE * one_hot)

    sums = one_hot.T @ parts
    slopes = LOGIT_SCALE * directions(sums)
    yield _Head(np.column_stack([slopes, -slopes @ mean]), LOGIT_SCALE * left_out_logits(rows, mean, sums))

    counts = one_hot.sum(axis=0) + PSEUDO_COUNT
    others = counts - one_hot
    for span in rows.shared_spans():
        others[span] = counts - one_hot[span].sum(axis=0)
    yield _Head(np.column_stack([np.zeros_like(slopes), np.log(counts)]), np.log(others))
    if model is None:
        return

    # The global head has seen these rows too. Left in, they would make it look better than it is.
    slopes, biases = EMBEDDING_NORM * model["decision.weight"].astype(np.float64), model["decision.bias"]
    own = one_hot.copy()
    for span in rows.shared_spans():
        own[span] = directions(rows.inputs[span] - mean) @ (parts[span].T @ one_hot[span])
    left_out = rows.inputs @ slopes.T + biases - self_influence(model) * own
    yield _Head(np.column_stack([slopes, biases]), left_out)
    yield ridge.fit(left_out)


class _Ridge:
    """Ridge regressions on a site's rows, in coordinates in which the penalised Gram matrix is the identity."""

    def __init__(self, rows: Rows, mean: Array) -> None:
        design = np.column_stack([rows.inputs - mean, np.ones(len(rows.inputs))])
        gram = design.T @ design + np.diag([*[RIDGE] * len(mean), INTERCEPT_RIDGE])
        self._rows, self._mean = rows, mean
        self._whitening = np.linalg.inv(np.linalg.cholesky(gram)).T
        self._design = design @ self._whitening

    def fit(self, targets: Array) -> _Head:
        """The fit to (rows, classes) targets, with exact leave-one-out predictions."""
        design, solution = self._design, self._design.T @ targets
        leverages = np.einsum("ij,ij->i", design, design)[:, None]
        left_out = (design @ solution - leverages * targets) / (1 - leverages)
        for span in self._rows.shared_spans():
            own, rest = design[span], solution - design[span].T @ targets[span]
            if len(own) < len(solution):  # the smaller of two equivalent systems
                left_out[span] = np.linalg.solve(np.eye(len(own)) - own @ own.T, own @ rest)
            else:
                left_out[span] = own @ np.linalg.solve(np.eye(len(solution)) - own.T @ own, rest)
        coefficients = (self._whitening @ solution).T
        coefficients[:, -1] -= coefficients[:, :-1] @ self._mean
        return _Head(coefficients, left_out)


def _weights(logits: Array, labels: Indices, prior: Sequence[float]) -> Array:
    """The posterior mode of the weights for (rows, classes, heads) logits, by Newton's method with step halving."""
    mean, true = np.array(prior), (np.arange(len(labels)), labels)

    def loss(weights: Array) -> float:
        penalty = PRIOR_PRECISION * np.square(weights - mean).sum() / 2
        return float(penalty - log_probabilities(logits @ weights)[true].sum())

    weights = mean
    for _ in range(MAX_STEPS):
        probabilities = np.exp(log_probabilities(logits @ weights))
        centred = logits - probabilities[:, None] @ logits
        spread = (centred * np.sqrt(probabilities)[:, :, None]).reshape(-1, len(mean))
        descent = centred[true].sum(axis=0) - PRIOR_PRECISION * (weights - mean)
        step, before = np.linalg.solve(spread.T @ spread + PRIOR_PRECISION * np.eye(len(mean)), descent), loss(weights)
        trials = (weights + step / 2**halvings for halvings in range(MAX_HALVINGS))
        weights = next((trial for trial in trials if loss(trial) <= before), weights)
        if np.abs(step).max() < TOLERANCE:
            break
    return weights
