"""BatchNorm statistics in a screened round: their median, and each site's distance from it. No torch.

Training normalises with batch statistics, so a site with inputs on another scale sends useful weights. Only its running
statistics are wrong, and their mean would ruin the model. All results have the same bits on every machine.
"""

from collections.abc import Collection, Sequence

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tensors.arithmetic import statistics_among
from bflnode.fl.tensors.parts import elements, sizes
from bflnode.fl.tensors.weights import Tensor, Tensors

from .robust import median

VARIANCE = "running_var"
"""The end of the name of a running variance."""

MIN_VARIANCE = 2.0**-16
"""About BatchNorm's epsilon. Smaller variances count as this one, so that constant channels have a ratio of 1."""


def median_statistics(models: Sequence[Tensors], statistics: Collection[str]) -> dict[str, Tensor]:
    """The elementwise median of the floating-point statistics in these models, or in one part of each."""
    names = [name for name in models[0] if name in statistics and models[0][name].dtype == np.float32]
    return median([{name: model[name] for name in names} for model in models]) if names else {}


def variance_exponents(
    sent: Sequence[Tensors], starts: Sequence[Tensors], statistics: Collection[str] | None = None
) -> tuple[int, ...]:
    """For each model, log2 of the ratio of its variances to the usual ones, in the layer where it is most extreme.

    The result is rounded towards zero, and empty without BatchNorm. The arguments are those of `measure_fully`.
    """
    declared, layers = statistics_among(sent[0], statistics), []
    for name, size in sizes(sent[0], floats_only=True).items():
        if size and name in declared and name.endswith(VARIANCE):
            layers.append(_layer_exponents(_variances(sent, name, size), _variances(starts, name, size)))
    return tuple(max(own, key=lambda exponent: (abs(exponent), exponent)) for own in zip(*layers, strict=True))


def _variances(models: Sequence[Tensors], name: str, size: int) -> NDArray[np.float64]:
    """One layer's variances as (clients, channels)."""
    values = np.array([elements(model, name, slice(0, size)) for model in models], dtype=np.float64)
    return np.maximum(values, MIN_VARIANCE)


def _layer_exponents(sent: NDArray[np.float64], starts: NDArray[np.float64]) -> list[int]:
    """Running variances decay from their initial value with each step, so lagging or leading must not count."""
    usual, before = _lower_median(sent), _lower_median(starts)
    is_decaying = 2 * usual < before
    excess = _lower_median((sent / np.maximum(usual, before)).T)
    shortfall = _lower_median(np.where(is_decaying, 1.0, usual / sent).T)
    return [_doublings(above) - _doublings(below) for above, below in zip(excess, shortfall, strict=True)]


def _lower_median(rows: NDArray[np.float64]) -> NDArray[np.float64]:
    return np.asarray(np.sort(rows, axis=0)[(len(rows) - 1) // 2])


def _doublings(ratio: float) -> int:
    """The floor of log2, and 0 for a ratio below 1."""
    return max(0, int(np.frexp(ratio)[1]) - 1)
