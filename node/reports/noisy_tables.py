"""The table cells of a private analysis: each figure with its noise interval, and no more digits than that supports."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from bflnode.fl.analyses.results import Findings, Variable

TOO_NOISY = "too noisy"

MAX_DIGITS = 6
"""Significant digits of a figure whose noise is negligible."""

COLUMN_HEADINGS = ["column", "persons", "missing", "mean or %", "SD", "values clipped to"]
INTERVALS = "with 95 % noise intervals"


def is_noisy(found: Findings) -> bool:
    """Whether the result is differentially private."""
    return "intervals" in found


def noisy_summary(found: Findings, metrics: Mapping[str, str]) -> list[tuple[str, str]]:
    """The counts, and the metrics with these names."""
    lines = [("persons", f"{count_text(found, 'rows_used', '95 % noise interval ')} at {found['sites']} sites")]
    if found["events"] is not None:
        lines.append(("events", count_text(found, "events")))
    for key, name in metrics.items():
        if key in found["metrics"]:
            lines.append((name, estimate_text(found["metrics"][key], found["intervals"][key])))
        elif key in found.get("too_noisy", ()):
            lines.append((name, f"{TOO_NOISY}: it needs more persons or a larger epsilon"))
    return lines


def column_rows(variable: Variable) -> Iterator[list[str]]:
    """A variable's row, and a row for each of its levels."""
    name = variable["name"]
    moments = [_figure_text(variable, key) for key in ("mean", "sd")] if "clipped_to" in variable else ["", ""]
    moments = ["withheld", "withheld"] if variable["is_withheld"] else moments
    label = f"{name} ({variable['unit']})" if variable["unit"] else name
    clipping = " to ".join(f"{end:.6g}" for end in variable.get("clipped_to", ()))
    yield [label, count_text(variable, "rows"), count_text(variable, "missing"), *moments, clipping]
    for level in variable["levels"]:
        yield [f"{name} = {level['level']}", count_text(level, "rows"), "", _figure_text(level, "share", 100), "", ""]


def calibration_rows(found: Findings) -> list[list[str]]:
    """Persons, predicted risk and observed rate of each group."""
    return [
        [count_text(group, "rows"), *(_figure_text(group, key, 100) for key in ("predicted", "observed"))]
        for group in found["calibration"]
    ]


def count_text(record: Any, key: str, label: str = "") -> str:
    """Such as "212 (203 to 221)"."""
    low, high = record["intervals"][key]
    return f"{record[key]:,} ({label}{low:,} to {high:,})"


def estimate_text(value: float, interval: Sequence[float], unit: str = "") -> str:
    """Such as "0.79 (0.77 to 0.82)": the last digit is the first that the width of the interval affects."""
    low, high = interval
    size = max(high - low, abs(value) * 10.0**-MAX_DIGITS) or 1.0
    decimals = -math.floor(math.log10(size / 2))
    step = 10.0**-decimals
    ends = (round(value, decimals), math.floor(low / step + 1e-9) * step, math.ceil(high / step - 1e-9) * step)
    middle, first, last = (f"{number + 0.0:,.{max(0, decimals)}f}" for number in ends)
    return f"{middle}{unit} ({first} to {last})"


def _figure_text(record: Any, key: str, factor: int = 1) -> str:
    if record[key] is None:
        return TOO_NOISY
    interval = [factor * end for end in record["intervals"][key]]
    return estimate_text(factor * record[key], interval, "" if factor == 1 else " %")
