"""Robust aggregation: one model out of several, some of which may be hostile.

Each rule works on tensors by name, in float64, one operation after the other in the order given: the same bytes on
every machine with IEEE 754 arithmetic. Distances come from differences (never `a^2 + b^2 - 2ab`, which can be
negative in floats). Preconditions of a paper are checked, not rounded away; a `RobustRule`, which must have a result,
takes the median where Krum's doesn't hold. Integers (BatchNorm's counters) are the median (lower one), which nobody can
push beyond the others.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import floor, sqrt
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.threads import grouped_map
from bflnode.fl.support.usage import Used, record
from bflnode.fl.tensors.arithmetic import by_chunks, mean, moved
from bflnode.fl.tensors.parts import elements, sizes, spans
from bflnode.fl.tensors.weights import Tensor, Tensors

from .registry import COMBINATIONS

Combine: TypeAlias = Callable[[Sequence[Tensors], Sequence[Tensors]], dict[str, Tensor]]
"""Combines the same part of several models elementwise, given that part of what each client sent and received."""

RULES = tuple(COMBINATIONS)


ROUNDING = 1e-9
"""Far above what a product of a share and a number of models is rounded by: 0.29 of 100 is 29 and not 28."""


class RobustRuleError(ValueError):
    """A robust rule with a wrong setting, or whose precondition doesn't hold; the message says which and what to do."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RobustRule:
    """A rule with its number, and a result for any number of models: the median for fewer than Krum needs.

    Attributes:
        name: of `RULES`.
        hostile: share of the models that may be hostile, 0 to below 1/2: what is trimmed on each side, and Krum's f, as
            `floor(hostile * models)`.
        clip: largest norm of a client's step, in units of the median step; for norm clipping.
    """

    name: str = "mean"
    hostile: float = 0.2
    clip: float = 1.0

    def __post_init__(self) -> None:
        if self.name not in RULES:
            raise RobustRuleError(f"there is no robust rule {self.name!r}: use one of {', '.join(RULES)}")
        if not 0 <= self.hostile < 0.5:
            raise RobustRuleError(f"hostile is {self.hostile}: give 0 or more, below 0.5")
        if not self.clip > 0:
            raise RobustRuleError(f"clip is {self.clip}: give more than 0")

    def __call__(self, models: Sequence[Tensors], received: Sequence[Tensors]) -> dict[str, Tensor]:
        """One model of several.

        Args:
            models: what clients sent, at least one, all with the same names and shapes.
            received: what each of them had received; only norm clipping asks.
        """
        return self.fitted(models, received)(models, received)

    def fitted(self, models: Sequence[Tensors], received: Sequence[Tensors]) -> Combine:
        """Decide what depends on whole models, such as Krum's choice; the rest can then be done part by part."""
        hostile, applied = self.count(len(models)), self.applied(len(models))
        record(Used.FUNCTION, applied)
        record(Used.WEIGHTS, "equal")
        match "median" if applied == "median" else self.name:  # the others keep their own rule for integers
            case "median":
                return lambda sent, _: median(sent)
            case "trimmed-mean":
                return lambda sent, _: trimmed_mean(sent, hostile)
            case "krum":
                return _krum_choice(models, hostile)
            case "multi-krum":
                return _multi_krum_choice(models, hostile)
            case "norm-clipping":
                return _clipping(models, received, self.clip)
            case _:
                assert self.name == "mean", f"{self.name} is registered, but has no case here"
                return lambda sent, _: mean(sent, [1] * len(sent))

    def applied(self, models: int) -> str:
        """The function that this rule amounts to for so many models."""
        hostile = self.count(models)
        if self.name in ("krum", "multi-krum") and models < _krum_needs(hostile):
            return "median"
        return "mean" if self.name in ("trimmed-mean", "multi-krum") and not hostile else self.name

    def count(self, models: int) -> int:
        """How many of so many models may be hostile (f): the floor, exact for a share in thousandths."""
        return floor(self.hostile * models + ROUNDING)


def median(models: Sequence[Tensors]) -> dict[str, Tensor]:
    """The coordinate-wise median (Yin et al. 2018, definition 1); of an even number the mean of the middle two."""
    return trimmed_mean(models, (len(models) - 1) // 2)


def trimmed_mean(models: Sequence[Tensors], trimmed: int) -> dict[str, Tensor]:
    """The coordinate-wise mean without the `trimmed` smallest and largest (Yin et al. 2018, definition 2)."""

    def combine(values: NDArray[np.float64]) -> NDArray[np.float64]:
        middle = np.sort(values, axis=0)[trimmed : len(values) - trimmed]
        return np.asarray(sum(middle, start=np.zeros_like(middle[0])) / len(middle))

    return _by_coordinate(models, combine)


def _krum_choice(models: Sequence[Tensors], hostile: int) -> Combine:
    """Krum (Blanchard et al. 2017, section 4): the model nearest to its n - f - 2 nearest others; needs n >= 2f + 3."""
    best = int(np.argmin(_krum_scores(models, hostile)))
    return lambda sent, _: {name: tensor.copy() for name, tensor in sent[best].items()}


def _multi_krum_choice(models: Sequence[Tensors], hostile: int) -> Combine:
    best = sorted(np.argsort(_krum_scores(models, hostile), kind="stable")[: len(models) - hostile].tolist())
    return lambda sent, _: mean([sent[index] for index in best], [1] * len(best))


def _clipping(models: Sequence[Tensors], received: Sequence[Tensors], clip: float) -> Combine:
    steps = list(map(sqrt, _squared_differences(list(zip(models, received, strict=True)))))
    bound = clip * float(np.median(steps))

    def combine(chunks: Sequence[Tensor]) -> Tensor:
        pairs = zip(chunks[: len(models)], chunks[len(models) :], steps, strict=True)
        clipped = [
            {"": sent} if step <= bound else moved({"": base}, {"": sent}, bound / step) for sent, base, step in pairs
        ]
        return mean(clipped, [1] * len(clipped))[""]

    return lambda sent, bases: by_chunks([*sent, *({name: base[name] for name in sent[0]} for base in bases)], combine)


def _by_coordinate(
    models: Sequence[Tensors], combine: Callable[[NDArray[np.float64]], NDArray[np.float64]]
) -> dict[str, Tensor]:
    def combine_chunk(chunks: Sequence[Tensor]) -> Tensor:
        stacked = np.stack(chunks)
        if stacked.dtype == np.int64:
            return np.asarray(np.sort(stacked, axis=0)[(len(models) - 1) // 2], dtype=np.int64)
        return combine(stacked.astype(np.float64)).astype(np.float32)

    return by_chunks(models, combine_chunk)


def _krum_needs(hostile: int) -> int:
    """Fewest models for Krum, of which so many may be hostile (Blanchard et al. 2017, section 4)."""
    return 2 * hostile + 3


def _krum_scores(models: Sequence[Tensors], hostile: int) -> NDArray[np.float64]:
    """Sums of squared distances to the n - f - 2 nearest others."""
    count = len(models)
    distances = np.zeros((count, count))
    firsts, seconds = np.tril_indices(count, -1)
    pairs = [(models[first], models[second]) for first, second in zip(firsts.tolist(), seconds.tolist(), strict=True)]
    distances[firsts, seconds] = distances[seconds, firsts] = _squared_differences(pairs)
    others = np.sort(distances + np.diag(np.full(count, np.inf)), axis=1)
    return np.asarray(others[:, : count - hostile - 2].sum(axis=1))


def _squared_differences(pairs: Sequence[tuple[Tensors, Tensors]]) -> list[float]:
    """`_squared_difference` of one or more pairs, in parallel."""
    size = sum(sizes(pairs[0][0]).values())
    return list(grouped_map(lambda pair: _squared_difference(*pair), pairs, [size] * len(pairs)))


def _squared_difference(first: Tensors, second: Tensors) -> float:
    """The squared Euclidean distance over all float tensors, in float64.

    Squares are added one after the other, in the order of names and elements: a sum in another order, as numpy's own
    takes on processors with wider registers, has other last bits.
    """
    total = np.float64(0.0)
    for name, size in sizes(first, floats_only=True).items():
        for span in spans(size):
            squares = np.square(elements(first, name, span).astype(np.float64) - elements(second, name, span))
            squares[0] += total
            total = np.add.accumulate(squares)[-1]
    return float(total)
