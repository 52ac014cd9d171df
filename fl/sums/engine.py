"""What every method on sums provides: `statistic` at each site, and `advance` at each validator.

Nobody repeats `statistic`, so it may use any library. The committee compares the bytes of `advance`, so that uses only
elementwise + - * / and square roots in a fixed order: no BLAS, no reductions of floats, no exp or log.
"""

from dataclasses import dataclass
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Shard
from bflnode.fl.tensors.weights import Tensors

from .ring import Total, Vector


class UnsupportedTaskError(ValueError):
    """A method cannot run with a task's schema, model or settings; the message says what to change."""


@dataclass(frozen=True, slots=True)
class RoundStart:
    """What a learning round starts from. A failed round changes neither the model nor the state.

    Attributes:
        number: from 1.
        model: the global model.
        state: the solver state; empty until a round has succeeded.
    """

    number: int
    model: Tensors
    state: bytes = b""


@dataclass(frozen=True, slots=True)
class Statistic:
    """A site's vector before noise and masks.

    Attributes:
        values: (length,).
        sensitivity: (length,), independent of the data; None for exact statistics. Whatever the schema and the state
            say, adding or removing a privacy unit changes `values / sensitivity` by a Euclidean length of at most 1.
            Where it is 0, the value is 0.
        objections: why the site replaced the sums of some analyses with random values. They stay at the site.
        contradicted: the analyses whose pooled model the site's outcome contradicts. Others learn only a count.
    """

    values: Vector
    sensitivity: Vector | None = None
    objections: tuple[str, ...] = ()
    contradicted: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Bounds:
    """The public limits on one person's share of a private vector, in one round.

    Attributes:
        sensitivity: (length,), equal to that of every site's `Statistic`.
        counts: the positions of values that count rows, and so are negative only through noise.
    """

    sensitivity: Vector
    counts: NDArray[np.intp]


@dataclass(frozen=True, slots=True)
class RoundResult:
    """The next global model and solver state, and whether an analysis needs no further round."""

    model: Tensors
    state: bytes = b""
    is_final: bool = False


class Reducer(Protocol):
    """The validators' half of a method."""

    @property
    def length(self) -> int:
        """Values in a site's vector, the same in all rounds."""

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The result of a round. For any sum it returns finite weights, or raises `SpoiltSumError`."""


class Engine(Reducer, Protocol):
    """A method that computes its vectors from a site's rows."""

    def budget_share(self, number: int) -> float:
        """The part of the task's privacy loss mu² that a round uses; the parts of all rounds add up to 1."""

    def statistic(self, start: RoundStart, shard: Shard) -> Statistic:
        """The site's vector; raises `DatasetError` if the data may not or cannot be used."""


class BoundedEngine(Engine, Protocol):
    """A method whose private vectors validators screen."""

    def bounds(self, start: RoundStart) -> Bounds:
        """The round's bounds, the same on every CPU; raises `SpoiltSumError` for an invalid solver state."""
