"""Linear models that never leave a site: the fine-tuned global model, and the local-only baseline.

Both are ridge regressions along a path of penalties, averaged by their approximate leave-one-out loss. The baseline
shrinks towards zero. Fine-tuning adds a path that shrinks towards a multiple of the global model.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from bflnode.fl.data.samples import LabelledData, as_float
from bflnode.fl.formulas.additive import WIDTH, linear_form, stored_form, with_basis
from bflnode.fl.sums.linalg import Array
from bflnode.fl.tensors.weights import Tensors

from .design import linear_model, logit_count, predictions
from .local_fit import Fit, Problem, fit
from .site_sums import one_hot

PENALTIES = tuple(0.04 * 3.0**power for power in range(11, -1, -1))
"""Ridge penalties from about 7,000 down to 0.04; each fit starts from the one before."""

WEAK_PENALTY, WEAK_PENALTY_COST = 10.0, 2.0
"""Below this penalty a fit is charged so many nats per factor e, so that it counts only if the data calls for it."""

HOPELESS = 5.0
"""A path ends once the leave-one-out loss is so many nats above its minimum."""

INTERCEPT_PENALTY = 0.25
"""Keeps the intercept finite at a site that lacks a class."""

SLOPE_VARIANCE = 0.3
"""Prior variance of the factor on the global coefficients, whose scale noise distorts. Its prior mean is 1."""

ZERO_PENALTY = 3.0
"""Fine-tuning also shrinks towards zero by up to this penalty: the global model has already seen the site's rows, and
with few events a second fit to them exaggerates high risks."""

SITE_VARIANCE = 0.04
"""Prior variance of a site's offset from the global model, in logits, unless its rows show a larger offset."""

TEMPERATURE = 2.0
"""A fit's weight falls by the factor e with so many nats of leave-one-out loss."""

LOCAL_HANDICAP = 3.0
"""Nats by which a local-only fit must beat a fine-tuned one to get equal weight: small sites' losses are noisy."""

MAX_ROWS, MAX_WORK = 100_000, 2 * 10**9
"""Limits on rows, and on multiplications per Hessian. A larger dataset is sampled."""

MAX_LOGIT = 1e4
"""A global model with larger outputs or weights is broken or malicious, and is ignored."""


@dataclass(frozen=True, slots=True)
class _Standardised:
    """A site's problem, with the means of the inputs and the centre and scale of a numeric target taken out."""

    problem: Problem
    means: Array
    centre: float
    scale: float


def local_only(train: LabelledData) -> Tensors:
    """The `linear` weights that the site's training rows give without any other site."""
    site = _standardised(train)
    return _model(site, _averaged(list(_path(site.problem))))


def local_splines(train: LabelledData, splined: Sequence[int]) -> Tensors:
    """Like `local_only`, for a `splines` model with a basis for these inputs."""
    site = _standardised(train, splined)
    return stored_form(_model(site, _averaged(list(_path(site.problem)))), splined)


def fine_tuned(model: Tensors, train: LabelledData) -> Tensors:
    """A `linear` or `splines` global model, adapted to the site's training rows. It needs no label prior."""
    linear, splined = linear_form(model, train.inputs[0].size)
    tuned = _fine_tuned(linear, train, splined)
    return tuned if linear is model else stored_form(tuned, splined)


def _fine_tuned(model: Tensors, train: LabelledData, splined: Sequence[int]) -> Tensors:
    site = _standardised(train, splined)
    slopes = model["decision.weight"].astype(np.float64)
    shared = np.column_stack([model["decision.bias"] + slopes @ site.means - site.centre, slopes]) / site.scale
    if train.classes > 1:
        shared = shared[1:] - shared[:1] if train.classes == 2 else shared - shared.mean(axis=0)
    fits = [Fit(one.coefficients, one.loss + LOCAL_HANDICAP) for one in _path(site.problem)]
    if not np.abs(shared).max() < MAX_LOGIT:
        return _model(site, _averaged(fits))
    coefficients = _averaged([*fits, *_path(site.problem, shared)])
    if train.classes > 1:
        coefficients[:, 0] -= _chance_offsets(site.problem, shared)
    return _model(site, coefficients)


def _standardised(data: LabelledData, splined: Sequence[int] = ()) -> _Standardised:
    size = data.inputs[0].size + WIDTH * len(splined) + 1
    most = min(MAX_ROWS, max(size, MAX_WORK // (logit_count(data.classes) * size * size)))
    if len(data) > most:
        data = data.take(np.sort(np.random.default_rng(0).choice(len(data), most, replace=False)))
    inputs = np.ones((len(data), size))
    inputs[:, 1:] = with_basis(as_float(data.inputs).reshape(len(data), -1).astype(np.float64), splined)
    means = inputs[:, 1:].mean(axis=0)
    inputs[:, 1:] -= means
    if data.classes > 1:
        responses, centre, scale = one_hot(data.labels, data.classes), 0.0, 1.0
    else:
        assert data.targets is not None, "a dataset with one output has a numeric target"
        targets = data.targets[:, None].astype(np.float64)
        centre, scale = float(targets.mean()), float(targets.std() or abs(targets.mean()) or 1.0)
        responses = (targets - centre) / scale
    units = None if data.units is None else np.unique(data.units, return_inverse=True)[1]
    return _Standardised(Problem(inputs, responses, data.classes, units), means, centre, scale)


def _path(problem: Problem, shared: Array | None = None) -> Iterator[Fit]:
    """Fits with falling penalties on the distance from a multiple of `shared`, or from zero."""
    size = problem.inputs.shape[1]
    mean = np.zeros((problem.responses.shape[1], size)) if shared is None else shared
    slopes = mean[:, 1:, None]
    outer, squares = slopes @ slopes.swapaxes(1, 2), slopes.swapaxes(1, 2) @ slopes
    precision = np.zeros((len(mean), size, size))
    precision[:, 0, 0] = INTERCEPT_PENALTY
    start, best = mean, np.inf
    for penalty in PENALTIES:
        # The inverse of the prior covariance I / penalty + SLOPE_VARIANCE b b', by the Sherman-Morrison formula.
        precision[:, 1:, 1:] = penalty * (np.eye(size - 1) - outer / (1 / (penalty * SLOPE_VARIANCE) + squares))
        ridge = 0.0 if shared is None else min(penalty, ZERO_PENALTY)
        both = precision + np.diag([0.0, *[ridge] * (size - 1)])
        found = fit(
            problem, np.linalg.solve(both, precision @ mean[:, :, None])[:, :, 0].astype(np.float64), both, start
        )
        yield Fit(found.coefficients, found.loss + WEAK_PENALTY_COST * max(0.0, np.log(WEAK_PENALTY / penalty)))
        start, best = found.coefficients, min(best, found.loss)
        if found.loss > best + HOPELESS:
            return


def _averaged(fits: Sequence[Fit]) -> Array:
    losses = np.array([one.loss for one in fits])
    weights = np.exp((losses.min() - losses) / TEMPERATURE)
    mean: Array = np.average([one.coefficients for one in fits], axis=0, weights=weights)
    return mean


def _chance_offsets(problem: Problem, shared: Array) -> Array:
    """The part of the site's offset from the global model, in logits, that is probably chance in its class counts."""
    expected, curvatures = predictions(problem.inputs @ shared.T, problem.classes)
    variances = 1 / (curvatures.sum(axis=0) + 1)
    offsets = (problem.responses - expected).sum(axis=0) * variances
    chance: Array = offsets * variances / np.maximum(SITE_VARIANCE + variances, offsets**2)
    return chance * (1 - 1 / problem.classes if problem.classes > 2 else 1.0)


def _model(site: _Standardised, coefficients: Array) -> Tensors:
    intercepts, slopes = site.centre + site.scale * coefficients[:, 0], site.scale * coefficients[:, 1:]
    return linear_model(intercepts - slopes @ site.means, slopes, site.problem.classes)
