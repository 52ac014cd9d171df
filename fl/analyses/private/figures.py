"""Writes estimates into the records of `Findings`: the value under its key, and the interval under `intervals`."""

import math
from typing import Any

from bflnode.fl.analyses.results import Findings, add_note
from bflnode.fl.sums.ring import Vector

from . import intervals
from .intervals import Estimate


def put(record: Any, key: str, estimate: Estimate | None) -> None:
    """Set a figure, unless it is withheld."""
    if estimate is not None:
        record[key] = estimate.value
        record.setdefault("intervals", {})[key] = [estimate.low, estimate.high]


def put_count(record: Any, key: str, form: Vector, most: float = math.inf) -> None:
    """Set a whole number of persons, from 0 to `most`. Its interval is rounded outwards."""
    value, low, high = intervals.count(form)
    whole = min(round(value), most)
    put(record, key, Estimate(whole, min(whole, math.floor(low)), math.ceil(high)))


def put_persons(found: Findings, form: Vector) -> None:
    """Set the number of persons."""
    put_count(found, "rows_used", form)
    if not intervals.is_significant(form):
        add_note(found, "count-within-noise", "The number of persons is within the noise: there may be none.")


def put_metrics(found: Findings, metrics: dict[str, Estimate | None]) -> None:
    """Set metrics, and list the withheld ones."""
    for key, estimate in metrics.items():
        if estimate is None:
            found.setdefault("too_noisy", []).append(key)
        else:
            found["metrics"][key], found["intervals"][key] = estimate.value, [estimate.low, estimate.high]
