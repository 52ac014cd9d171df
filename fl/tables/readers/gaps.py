"""Questions about what means "missing" among numbers: 999 for "not asked", "<5" for too little to measure."""

import json
import re
from collections.abc import Iterable, Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.values.table import Ambiguity, Column, Kind, Remarks

CODES = frozenset(
    {-1.0, *(float(sign + digit * count) for sign in ("", "-") for digit in "789" for count in range(1, 13))}
)
"""What people type where a number is missing."""

FAR = 3
"""A code is suspect if it is so many times as large as all other numbers."""

LARGE = 90
"""Smaller codes, such as 9, are common values of a scale, and its most frequent one is no outlier."""

NEIGHBOURS = 10
"""A code is also suspect if it has more rows than so many of the nearest other values have together."""

UNLIKE_OTHERS = "unlike the other values"
"""Describes the results of `codes_among`."""

SPREADSHEET_DAYS = (5_000, 60_000)
"""Years 1913 to 2064, counted in days since 1900."""

MAX_LISTED = 20
"""Values that a line of answers lists; a column with more is better corrected in its file."""

CODE_QUESTION = "a missing value code?"
"""Ends every question that a schema and a column mapping can answer."""

_DATE_NAME = re.compile(r"dat(?:e|um|a)\b|fecha|_at$|date$|datum$", re.IGNORECASE)
_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")


def missing_line(name: str, values: Iterable[str]) -> str:
    """The line of TOML that says which values mean "missing" in a column."""
    key = name if _BARE_KEY.fullmatch(name) else json.dumps(name, ensure_ascii=False)
    return f"missing.{key} = {json.dumps(list(values)[:MAX_LISTED], ensure_ascii=False)}"


def ask_about_gaps(
    name: str,
    remarks: Remarks,
    strays: Sequence[str] = (),
    about_strays: str = "",
    codes: Sequence[tuple[float, int]] = (),
) -> None:
    """Ask once about all that may mean "missing" in a column, so that one line answers it.

    Args:
        name: of the column.
        remarks: get the question.
        strays: cells that aren't numbers or dates.
        about_strays: how many there are, and where.
        codes: as `codes_among` has them.
    """
    parts = [about_strays] * bool(strays)
    parts += [f"{code:.0f} occurs {count} times, {UNLIKE_OTHERS}" for code, count in codes]
    if parts:
        line = missing_line(name, [*strays, *(f"{code:.0f}" for code, _ in codes)])
        question = f"{name}: {'; '.join(parts)}. Is that {CODE_QUESTION}"
        remarks.doubts.append(Ambiguity(name, question, f"{line}  # remove any real values from this list"))


def column_of_numbers(
    name: str, numbers: NDArray[np.float64], missing: tuple[str, ...] | None, remarks: Remarks
) -> Column:
    """A column that came as plain numbers; asks about codes among them if nobody said what means "missing"."""
    column = Column(name, Kind.NUMBER, numbers)
    if missing is None:
        ask_about_gaps(name, remarks, codes=codes_among(column))
    return column


def ask_about_days(column: Column, remarks: Remarks) -> None:
    """Ask whether numbers are a spreadsheet's days, if the column is called a date."""
    assert column.numbers is not None, "categories have no numbers"
    if not _DATE_NAME.search(column.name):
        return
    known = column.numbers[~np.isnan(column.numbers)]
    low, high = SPREADSHEET_DAYS
    if len(known) and low < known.min() and known.max() < high:
        question = f"{column.name}: is {known[0]:g} a spreadsheet serial date?"
        remedy = f"{missing_line(column.name, ())}  # if these are numbers; else save the column as dates"
        remarks.doubts.append(Ambiguity(column.name, question, remedy))


def codes_among(column: Column) -> list[tuple[float, int]]:
    """A column's suspected missing value codes, each with its number of rows."""
    return list((dict(outlying_codes(column)) | dict(_spikes(column))).items())


def _spikes(column: Column) -> Iterator[tuple[float, int]]:
    """Codes that are much more frequent than their neighbours, such as 999 among measurements that reach 900."""
    numbers = column.numbers
    assert numbers is not None, "categories have no numbers"
    lowest, highest = (end.reduce(numbers, initial=0) for end in (np.fmin, np.fmax))
    for code in sorted(code for code in CODES if abs(code) > LARGE and lowest <= code <= highest):
        if (count := int(np.count_nonzero(numbers == code))) <= NEIGHBOURS:
            continue
        values, counts = np.unique(numbers[np.isfinite(numbers)], return_counts=True)
        is_other = (np.abs(values) <= LARGE) | ~np.isin(values, list(CODES))
        nearest = counts[is_other][np.argsort(np.abs(values[is_other] - code), kind="stable")[:NEIGHBOURS]]
        if len(nearest) == NEIGHBOURS and count > nearest.sum():
            yield code, count


def outlying_codes(column: Column) -> list[tuple[float, int]]:
    """Codes at either end of a column that stand more than once, far from the rest; and how often."""
    assert column.numbers is not None, "categories have no numbers"
    if CODES.isdisjoint(end.reduce(column.numbers, initial=0) for end in (np.fmin, np.fmax)):
        return []
    known = column.numbers[~np.isnan(column.numbers)]
    rest, high, low = known, list[float](), list[float]()
    while len(rest) and rest.max() > LARGE and rest.max() in CODES:
        high.append(float(rest.max()))
        rest = rest[rest != high[-1]]
    while len(rest) and rest.min() in CODES and rest.min() < 0:
        low.append(float(rest.min()))
        rest = rest[rest != low[-1]]
    if not len(rest):
        return []
    codes = [code for code in high if code > FAR * rest.max()]
    if rest.min() >= 0 and rest.max() > 10:
        codes += low
    return [(code, count) for code in codes if (count := int((known == code).sum())) > 1]
