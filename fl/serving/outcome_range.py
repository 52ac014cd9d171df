"""Notes on predictions that a numeric outcome cannot take. No prediction is clipped, which would bias their mean."""

from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import printable
from bflnode.fl.tables.prediction_rows import Rows
from bflnode.fl.tables.schemas.columns import NumberColumn, text_of


def with_range_notes(rows: Rows, values: NDArray[np.floating], outcome: NumberColumn) -> Rows:
    """The rows with a note on each prediction beyond the outcome's `low` or `high`, and a remark for each limit.

    A drafted schema states no limits. Negative predictions then get only a remark, because they may be right, and none
    if the outcome's centre is negative too.
    """
    name, (low, high) = printable(outcome.name), outcome.limits
    notes, remarks = dict(rows.notes), list(rows.remarks)
    sides = (values < low, low, "below the minimum"), (values > high, high, "above the maximum")
    for is_outside, limit, text in sides:
        if places := np.flatnonzero(is_outside).tolist():
            note = f"{text} of {name}, {text_of(limit)}"
            notes |= {place: (*notes.get(place, ()), f"the prediction is {note}") for place in places}
            remarks.append(f"{_count_text(len(places), len(values))} {note}. Predictions are not clipped.")
    if outcome.low is None and outcome.centre >= 0 and (negative := int(np.count_nonzero(values < 0))):
        lowest = text_of(float(f"{values.min():.4g}"))
        remarks.append(
            f"{_count_text(negative, len(values))} negative, down to {lowest}. If {name} cannot be negative, read a "
            "negative prediction as 0, which raises the total. Predictions are not clipped."
        )
    return replace(rows, notes=notes, remarks=tuple(remarks))


def _count_text(count: int, total: int) -> str:
    return f"{count:,} of {total:,} predictions {'is' if count == 1 else 'are'}"
