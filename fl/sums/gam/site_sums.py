"""A site's vector in a `gam` task. The privacy guarantee rests on this module and on the shares in `scaling`.

    first round:   each column's counts | outcome | persons with several rows
    later rounds:  calibration residuals | calibration curvatures | curvature, persons, absolute residuals | gradient

Adding or removing a person changes a vector by an L2 norm of at most 1, whatever the state says. A row's weight depends
only on the state and on that person's rows. It is computed from the same scaled features that are then summed.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.gam import Cells, Gam, cells
from bflnode.fl.sums.linalg import Array
from bflnode.fl.sums.newton.design import predictions
from bflnode.fl.sums.newton.site_sums import MAX_TARGET, ROUNDING_MARGIN, one_hot

from .design import Design
from .scaling import Scaling, calibration_bound, count_factors, size_bound
from .state import State
from .terms import Terms

TARGET_RANGE = 2.0
"""Scales from its centre at which the first round clips a numeric target. Later rounds correct the mean."""


@dataclass(frozen=True, slots=True)
class _Rows:
    """A site's training rows.

    Attributes:
        cells: (columns, rows).
        responses: (rows, scores), one-hot labels or the standardised target.
        persons: (rows,), each row's person, numbered from 0.
    """

    cells: Cells
    responses: Array
    persons: Cells

    @staticmethod
    def of(design: Design, data: LabelledData) -> "_Rows":
        persons = np.arange(len(data)) if data.units is None else np.unique(data.units, return_inverse=True)[1]
        return _Rows(cells(design.columns, data.inputs), _responses(design, data), persons)

    def person_totals(self, values: Array) -> Array:
        """For each row, the sum of the values (rows,) over its person's rows."""
        return np.asarray(np.bincount(self.persons, values), np.float64)[self.persons]

    def person_rows(self) -> Array:
        """For each row, the number of its person's rows."""
        return self.person_totals(np.ones(len(self.persons)))


def first_sums(design: Design, data: LabelledData) -> Array:
    """The first round's scaled counts, in which a person's rows share the weight 1."""
    rows = _Rows.of(design, data)
    weights = 1 / rows.person_rows()
    blocks = [np.bincount(found, weights, one.size) for found, one in zip(rows.cells, design.columns, strict=True)]
    if design.classes == 1:
        # A number is divided between two classes, which stand for the ends of its range.
        upper = (1 + np.clip(rows.responses[:, 0] / TARGET_RANGE, -1, 1)) / 2
        blocks.append(np.array([weights @ (1 - upper), weights @ upper]))
    else:
        blocks.append(np.bincount(data.labels, weights, design.classes))
    blocks.append(np.array([weights[weights < 1].sum()]))
    scaled = [factor * block for factor, block in zip(count_factors(design), blocks, strict=True)]
    return ROUNDING_MARGIN * np.concatenate(scaled)


def later_sums(design: Design, state: State, factors: Scaling, data: LabelledData) -> Array:
    """A later round's scaled sums. The last round's end after the calibration sums."""
    rows = _Rows.of(design, data)
    scores = _scores(state.terms.model(state.point), state.point[0], rows.cells)
    blocks = [*_calibration_sums(design, state, factors, rows, scores)]
    if factors.gradient_norm:
        blocks += _fitting_sums(design, state, factors, rows, scores)
    return ROUNDING_MARGIN * np.concatenate(blocks)


def _calibration_sums(design: Design, state: State, factors: Scaling, rows: _Rows, scores: Array) -> Iterator[Array]:
    """The global model's residuals and curvatures. A person's weights add up to at most `person_rows`."""
    expected, curvatures = predictions(scores + state.offsets, design.classes)
    residuals = rows.responses - expected
    weights = np.minimum(state.scales.person_rows / rows.person_rows(), 1.0)
    if design.keeps_mean:
        # Clipping each person's total lets one large amount use the bounds of all that person's rows.
        bound = state.scales.person_rows * calibration_bound(design, state)
        total = np.clip(np.bincount(rows.persons, weights * residuals[:, 0]), -bound, bound).sum(keepdims=True)
    elif design.classes == 1:
        bound = calibration_bound(design, state)
        total = weights @ np.clip(residuals, -bound, bound)
    else:
        total = weights @ residuals
    yield factors.calibration_residual * total
    yield factors.calibration_curvature * (weights @ curvatures)


def _fitting_sums(design: Design, state: State, factors: Scaling, rows: _Rows, scores: Array) -> Iterator[Array]:
    """The scalars and the gradient. A person's weights add up to at most 1, and clip the sum of its rows' norms."""
    expected, curvatures = predictions(scores, design.classes)
    residuals = rows.responses - expected
    residual_norms = _residual_norms(design, expected, residuals)
    squared_norms = _scores(state.terms.squared_norms(factors.gradient), np.square(factors.gradient[:1]), rows.cells)
    norms = residual_norms * np.sqrt(squared_norms[:, 0])
    weights = 1 / rows.person_totals(np.maximum(norms / factors.gradient_norm, 1.0))

    equal_weights = 1 / rows.person_rows()
    curvature = weights @ curvatures.mean(axis=1)
    sizes = equal_weights @ np.minimum(residual_norms, size_bound(design, state))
    yield np.array([factors.curvature * curvature, factors.persons * equal_weights.sum(), factors.sizes * sizes])

    gradient = np.stack([_feature_sums(state.terms, rows.cells, weights * one) for one in residuals.T], axis=1)
    yield (factors.gradient[:, None] * gradient).ravel()


def _residual_norms(design: Design, expected: Array, residuals: Array) -> Array:
    """For classes, the norm under the worst label: a weight that depended on the label would bias the fit."""
    if design.classes == 1:
        return np.abs(residuals[:, 0])
    if design.classes == 2:
        return np.maximum(expected, 1 - expected)[:, 0]
    norms: Array = np.sqrt(1 - 2 * expected.min(axis=1) + np.square(expected).sum(axis=1))
    return norms


def _feature_sums(terms: Terms, found: Cells, values: Array) -> Array:
    """(features,), the sum of values (rows,) times each feature. Rows are first added up by cell."""
    sums = [np.array([values.sum()])]
    for column_cells, basis in zip(found, terms.bases, strict=True):
        sums.append(np.bincount(column_cells, values, len(basis.functions)) @ basis.functions)
    for pair in terms.pairs:
        first, second = terms.pair_bases(pair)
        table = np.bincount(found[pair[0]] * len(second) + found[pair[1]], values, len(first) * len(second))
        sums.append((first.T @ table.reshape(len(first), len(second)) @ second).ravel())
    return np.concatenate(sums)


def _scores(model: Gam, intercept: Array, found: Cells) -> Array:
    """(rows, scores). No row's bits depend on another row, even where huge coefficients cancel."""
    scores = np.tile(intercept, (found.shape[1], 1))
    for _, values in model.terms(found):
        scores += values
    return scores


def _responses(design: Design, data: LabelledData) -> Array:
    if design.classes > 1:
        return one_hot(data.labels, design.classes)
    assert data.targets is not None, "the engine has checked the data"
    centre, scale = design.target
    with np.errstate(over="ignore"):
        return np.clip((data.targets[:, None].astype(np.float64) - centre) / scale, -MAX_TARGET, MAX_TARGET)
