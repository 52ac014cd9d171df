"""The measurements of a sum, written from "Measurements of a sum" in docs/internals/protocol.md."""

from itertools import zip_longest
from math import ceil, sqrt
from pathlib import Path

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "internals/protocol.md").read_text(encoding="utf-8")


def halving_sum(values):
    """The page's Σ."""
    values = list(values) or [0.0]
    while (half := len(values) // 2) > 0:
        values = [values[at] + values[half + at] for at in range(half)] + values[2 * half :]
    return values[0]


def page_measurement(total, deltas, counted, share):
    """The fields of a SumMeasurement. Values beyond the end of `deltas` are unused."""

    def integer(value):
        return ceil(min(1000 * max(value, 0), 2**53 - 1))

    y = [x / (delta or 1) for x, delta in zip_longest(total.values.tolist(), deltas)]
    steps = [1 / (2**24 * delta) for delta in deltas if delta]
    rho = sqrt(halving_sum(g * g for g in steps))
    norm = integer(sqrt(halving_sum(one * one for one in y)) - total.sites * rho)
    deficit = integer(-halving_sum(y[at] for at in counted) / sqrt(max(len(counted), 1)) - total.sites * rho)
    return norm, integer(sqrt(total.noise_variance)), deficit, len(steps), integer((1 + rho) * (1 + rho) / share)
