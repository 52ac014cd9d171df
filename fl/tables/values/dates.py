"""Dates as people write them: 2024-01-31, 31.01.24, 1/31/2024 14:30, 31 January 2024."""

import datetime
import re
from collections.abc import Iterable
from dataclasses import dataclass

EPOCH = datetime.datetime(1970, 1, 1)

CENTURY_ENDS = 30
"""Years of two digits below this are after 2000, the others before."""

_MONTHS = {
    start: number
    for number, starts in enumerate(
        (
            *("jan ene gen janv sty", "feb fév fev févr lut", "mar mär mrz mars", "apr avr abr kwi", "may mai mag maj"),
            *("jun juin giu cze", "jul juil lug lip", "aug aoû ago août sie", "sep set sept wrz", "oct okt ott paź"),
            *("nov lis", "dec dez déc dic gru"),
        ),
        1,
    )
    for start in starts.split()
}
_DATE = re.compile(
    r"""(?:
    (?P<year>\d{4})(?P<mark>[-./])(?P<month>\d{1,2})(?P=mark)(?P<day>\d{1,2})
    |(?P<first>\d{1,2})(?P<between>[-./])(?P<second>\d{1,2})(?P=between)(?P<last>\d{4}|\d{2})
    |(?P<date>\d{1,2})(?:st|nd|rd|th)?[-./ ]{1,2}(?P<word>[^\W\d]{3,10})[-./, ]{1,2}(?P<of>\d{4}|\d{2})
    |(?P<name>[^\W\d]{3,10})[. ]{1,2}(?P<on>\d{1,2})(?:st|nd|rd|th)?,?[ ](?P<in>\d{4})
    )
    (?:(?:T|,?[ ])(?P<time>\d{1,2}:\d\d(?::\d\d)?)(?:[.,]\d+)?[ ]?(?P<half>[AaPp][Mm])?(?:Z|[ ]?[-+]\d\d:?\d\d)?)?
    """,
    re.VERBOSE,
)


@dataclass(frozen=True, slots=True)
class Written:
    """A written date.

    Attributes:
        numbers: year, month and day; day and month as they stand if `is_open`.
        is_open: whether the order of day and month isn't told by the notation.
        has_short_year: of two digits.
        seconds: of the day.
    """

    numbers: tuple[int, int, int]
    is_open: bool
    has_short_year: bool
    seconds: int

    def days(self, *, day_first: bool) -> float | None:
        """Days since 1970-01-01, or None if there is no such date."""
        year, month, day = self.numbers
        if self.is_open and not day_first:
            month, day = day, month
        try:
            date = datetime.datetime(year, month, day)
        except ValueError:
            return None
        return (date - EPOCH).days + self.seconds / 86_400


def written_date(text: str) -> Written | None:
    """What a plain text says as a date, or None if it is none."""
    found = _DATE.fullmatch(text)
    if found is None:
        return None
    seconds = _seconds(found["time"], (found["half"] or "").lower())
    if found["year"]:
        return Written((int(found["year"]), int(found["month"]), int(found["day"])), False, False, seconds)
    if found["first"]:
        year, short = _year(found["last"])
        is_open = found["between"] != "."
        return Written((year, int(found["second"]), int(found["first"])), is_open, short, seconds)
    word = (found["word"] or found["name"]).casefold()
    month = _MONTHS.get(word[:4]) or _MONTHS.get(word[:3])
    if month is None:
        return None
    year, short = _year(found["of"] or found["in"])
    return Written((year, month, int(found["date"] or found["on"])), False, short, seconds)


def day_first_of(dates: Iterable[Written]) -> bool | None:
    """What dates prove about the order of day and month; None if nothing, or both."""
    orders = {date.numbers[1] <= 12 for date in dates if date.is_open and max(date.numbers[1:]) > 12}
    return orders.pop() if len(orders) == 1 else None


def days_since_epoch(value: datetime.date) -> float:
    """Convert a date or a time to days since 1970-01-01."""
    if isinstance(value, datetime.datetime):
        return (value.replace(tzinfo=None) - EPOCH) / datetime.timedelta(days=1)
    return float((value - EPOCH.date()).days)


def _year(digits: str) -> tuple[int, bool]:
    if len(digits) == 4:
        return int(digits), False
    return int(digits) + (2000 if int(digits) < CENTURY_ENDS else 1900), True


def _seconds(time: str | None, half: str) -> int:
    if time is None:
        return 0
    hours, minutes, seconds = (*map(int, time.split(":")), 0)[:3]
    if half:
        hours = hours % 12 + (12 if half == "pm" else 0)
    return hours * 3600 + minutes * 60 + seconds
