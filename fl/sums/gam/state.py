"""The solver state of a `gam` task, and its bytes. All of it is public, and a site trusts none of it.

    little-endian float64:  steps | pairs | earlier rounds | scales | each column's shares | each pair's columns |
                            rates | offsets | variances | first variances | point | earlier rounds

Basis functions are not stored: every node derives them from the shares.
"""

from dataclasses import astuple, dataclass, fields
from math import prod

import numpy as np

from bflnode.fl.models.gam import PAIRS
from bflnode.fl.sums.linalg import Array
from bflnode.fl.sums.newton.state import MAX_MAGNITUDE, StateError

from .budget import MAX_ROUNDS
from .design import Design
from .terms import Terms

MAX_HISTORY = 7
"""Earlier rounds that a state keeps apart. A task of ten rounds needs no more, and nodes limit a state's size."""

POSITIVE_RANGE = (1e-12, 1e15)
"""Scales and variances are clamped to this range when they are read, so that no division by them overflows."""

MIN_SHARE = 1e-12
"""Shares and rates are read as at least this, and at most 1."""


@dataclass(frozen=True, slots=True)
class Scales:
    """Typical magnitudes, from which clipping bounds and step lengths follow. Wrong ones cost only accuracy.

    Attributes:
        sites: in the latest sum.
        persons: at those sites; measured again only for a numeric target.
        curvature: the weighted sum of the loss's second derivatives, for a feature with variance 1.
        deviation: a numeric target's mean absolute residual, in the target's scales.
        noise: the standard deviation in a sum of sensitivity 1 that took the task's whole privacy budget.
        person_rows: the most rows that one person counts for in the calibration sums.
    """

    sites: float
    persons: float
    curvature: float
    deviation: float
    noise: float
    person_rows: float


@dataclass(frozen=True, slots=True)
class Gradient:
    """One round's measurement.

    Attributes:
        point: (features, scores), the coefficients at which the sites computed it.
        slope: (features, scores), the log-likelihood's gradient divided by the curvature.
        error: (features,), the variance of the noise in `slope`.
    """

    point: Array
    slope: Array
    error: Array


@dataclass(frozen=True, slots=True)
class State:
    """The input of every round after the first successful one.

    Attributes:
        steps: gradient rounds that have succeeded.
        scales: for clipping and step lengths.
        terms: the model's features.
        rates: (scores,), the share of persons in each score's class; unused for a numeric target.
        offsets: (scores,), added to the intercept of the global model to calibrate it.
        variances: (terms,), the factor on each term's relative prior variances.
        first_variances: (terms,), the values with which `variances` began, and towards which they are shrunk.
        point: (features, scores), the coefficients, for a standardised target.
        history: the earlier rounds' gradients, the oldest first.
    """

    steps: int
    scales: Scales
    terms: Terms
    rates: Array
    offsets: Array
    variances: Array
    first_variances: Array
    point: Array
    history: tuple[Gradient, ...] = ()

    def to_bytes(self) -> bytes:
        """Serialise the state; raises `StateError` for a value that is not finite or too large."""
        header = np.array([self.steps, len(self.terms.pairs), len(self.history), *astuple(self.scales)])
        arrays = [header, *self.terms.shares, np.array(self.terms.pairs), self.rates, self.offsets]
        arrays += [self.variances, self.first_variances, self.point]
        for gradient in self.history:
            arrays += [gradient.point, gradient.slope, gradient.error]
        return _checked(np.concatenate([array.ravel() for array in arrays])).astype("<f8").tobytes()

    @staticmethod
    def from_bytes(data: bytes, design: Design) -> "State":
        """Parse untrusted bytes; raises `StateError`."""
        reader = _Reader(data)
        steps, pair_count, rounds = reader.index(MAX_ROUNDS), reader.index(PAIRS), reader.index(MAX_HISTORY)
        scales = Scales(*reader.positive(len(fields(Scales))).tolist())
        shares = tuple(reader.shares(column.size) for column in design.columns)
        last = len(design.columns) - 1
        pairs = tuple((reader.index(last), reader.index(last)) for _ in range(pair_count))
        if len(set(pairs)) < len(pairs) or any(first <= second for first, second in pairs):
            raise StateError("the solver state has an invalid pair of columns")
        terms = Terms(design.columns, shares, pairs)
        rates, offsets = reader.shares(design.scores), reader.array(design.scores)
        variances, first_variances = reader.positive(len(terms.parts)), reader.positive(len(terms.parts))
        shape = (terms.features, design.scores)
        point = reader.array(*shape)
        history = tuple(
            Gradient(reader.array(*shape), reader.array(*shape), reader.positive(terms.features)) for _ in range(rounds)
        )
        if len(reader.rest):
            raise StateError("the solver state is too long for this task")
        return State(steps, scales, terms, rates, offsets, variances, first_variances, point, history)


class _Reader:
    """Takes arrays from the front of a state's values."""

    def __init__(self, data: bytes) -> None:
        if len(data) % 8:
            raise StateError(f"the solver state has {len(data)} bytes, which is not a multiple of 8")
        self.rest = _checked(np.frombuffer(data, "<f8").astype(np.float64))

    def array(self, *shape: int) -> Array:
        size = prod(shape)
        if size > len(self.rest):
            raise StateError("the solver state is too short for this task")
        values, self.rest = self.rest[:size], self.rest[size:]
        return values.reshape(shape)

    def positive(self, size: int) -> Array:
        return np.clip(self.array(size), *POSITIVE_RANGE)

    def shares(self, size: int) -> Array:
        return np.clip(self.array(size), MIN_SHARE, 1.0)

    def index(self, largest: int) -> int:
        value = float(self.array(1)[0])
        if not (value.is_integer() and 0 <= value <= largest):
            raise StateError(f"the solver state has {value:g} in place of a whole number from 0 to {largest}")
        return int(value)


def _checked(values: Array) -> Array:
    if not (np.abs(values) <= MAX_MAGNITUDE).all():
        raise StateError("the solver state has a value that is not finite or too large")
    return values
