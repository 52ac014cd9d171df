"""Keeps BatchNorm's running statistics, and a model's other buffers, out of the arithmetic on updates.

They are measured, not learned. Extrapolation can make a variance negative, and their size dominates an update's norm.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar

import numpy as np

from bflnode.fl.aggregate.batch_statistics import median_statistics
from bflnode.fl.support.usage import MEDIAN_STATISTICS, Used, record
from bflnode.fl.tensors.weights import Tensor, Tensors

_carried: ContextVar[list[Tensors] | None] = ContextVar("carried", default=None)


def statistic_names(names: Iterable[str], model: Collection[str], statistics: Collection[str]) -> frozenset[str]:
    """The statistics among an update's tensors, given the model's tensors and statistics. A method may add prefixes."""
    endings = tuple(f".{name}" for name in statistics)
    return frozenset(name for name in names if (name in statistics if name in model else name.endswith(endings)))


def carry(statistics: Tensors) -> dict[str, Tensor]:
    """Views of one update's statistics, for a model that `with_delta` builds."""
    if statistics and (carried := _carried.get()) is not None and not any(_is_same(statistics, one) for one in carried):
        carried.append(statistics)
    return {name: tensor.view() for name, tensor in statistics.items()}


@contextmanager
def carried_statistics() -> Iterator[list[Tensors]]:
    """Collect the statistics that `with_delta` puts into models."""
    carried: list[Tensors] = []
    token = _carried.set(carried)
    try:
        yield carried
    finally:
        _carried.reset(token)


def with_median_statistics(model: Tensors, carried: Sequence[Tensors], members: Sequence[Tensors]) -> Tensors:
    """Replace statistics that a model has from `with_delta` by the median of its members'.

    They are recognised by value, because a rule may copy the model, or edit it as by adding noise. An update that a
    rule selects whole, as Krum does, has the original arrays, and keeps them.
    """
    for own in carried:
        if any(_is_same(own, model, arrays_of=member) for member in members):
            return model
        is_copy = all(name in model and np.array_equal(model[name], tensor) for name, tensor in own.items())
        holders = [one for one in members if own.keys() <= one.keys()]
        if holders and (is_copy or _is_edited_copy(model, own, holders)):
            record(Used.STEP, MEDIAN_STATISTICS)
            return {**model, **median_statistics(holders, own)}
    return model


def _is_edited_copy(model: Tensors, own: Tensors, holders: Sequence[Tensors]) -> bool:
    """Whether a model's statistics differ from one update's by less than half their distance to the median."""

    def distance(other: Tensors) -> float:
        return sum(float(np.abs(np.subtract(model[name], other[name], dtype=np.float64)).sum()) for name in own)

    return own.keys() <= model.keys() and distance(own) < distance(median_statistics(holders, own)) / 2


def _is_same(statistics: Tensors, model: Tensors, arrays_of: Tensors | None = None) -> bool:
    """Whether a model has the very arrays of these statistics, or those that `arrays_of` has under their names."""
    source = statistics if arrays_of is None else arrays_of
    return all(name in model and model[name] is source.get(name) for name in statistics)
