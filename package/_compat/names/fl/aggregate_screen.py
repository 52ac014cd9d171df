"""Retired names of `bflnode.fl.aggregate.screen`."""

from collections.abc import Collection, Sequence

from bflnode.fl.aggregate.screen import Measurements, _measurements, _projections
from bflnode.fl.tensors.arithmetic import statistics_among
from bflnode.fl.tensors.weights import Tensors


def measure_updates(
    sent: Sequence[Tensors], starts: Sequence[Tensors], statistics: Collection[str] | None = None
) -> Measurements:
    """`measure_fully` without sketches and BatchNorm scales."""
    products, _ = _projections(sent, starts, statistics_among(sent[0], statistics))
    return _measurements(products)
