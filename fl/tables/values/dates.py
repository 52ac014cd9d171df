"""Dates as people write them: 2024-01-31, 31.01.24, 1/31/2024 14:30, 31 January 2024, 31JAN2024."""

import datetime
import re
import unicodedata
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

from .zones import ZONE

EPOCH = datetime.datetime(1970, 1, 1)

CENTURY_ENDS = 30
"""Years of two digits below this are after 2000, the others before."""

_MONTH_NAMES = (
    "enero gener gennaio ianuarie jaanuar janeiro janner januara januari january janvaris janvier styczen stycznia",
    "febbraio febrero februara februarie februaris february fevereiro fevrier lutego luty veebruar",
    "maart maerz marca march marcius marco marec mars martie marts marzec marzo mrt mrz",
    "abril aprila aprile aprilie aprilis aprill avril kwiecien kwietnia",
    "maggio maig maijs maio maja majus mayo mei",
    "czerwca czerwiec giugno iunie juin juna june junho junijs junio junius juny juuni",
    "iulie juillet jula julho julijs juliol julius july juuli lipca lipiec luglio",
    "agosto aout augusta augusti augustus augusts augusztus avgust sierpien sierpnia",
    "september septembra septembre septembrie septembris septiembre setembre setembro setiembre settembre szeptember "
    "wrzesien wrzesnia",
    "october octobre octombrie octubre oktober oktobra oktobris oktoober ottobre outubro pazdziernika",
    "listopada noiembrie november novembra novembre novembris novembro noviembre",
    "december decembra decembre decembrie decembris desember desembre detsember dezember dezembro dicembre diciembre "
    "grudnia grudzien",
)
"""Names without accents, from Unicode CLDR, in Catalan, Danish, Dutch, English, Estonian, French, German, Hungarian,
Italian, Latvian, Norwegian, Polish, Portuguese, Romanian, Slovak, Slovenian, Spanish and Swedish. A name that begins
another one is left out."""

_DATE = re.compile(
    rf"""(?:
    (?P<year>\d{{4}})(?P<mark>[-./])(?P<month>\d\d?)(?P=mark)(?P<day>\d\d?)
    |(?P<first>\d\d?)(?P<between>[-./])(?P<second>\d\d?)(?P=between)(?P<last>\d{{4}}|\d\d)
    |(?P<date>\d\d?)(?:st|nd|rd|th)?(?P<gap>[-./ ]{{1,2}})?(?P<word>(?(gap)[^\W\d]{{3,12}}|[A-Za-z]{{3}}))
        (?(gap)[-./, ]{{1,2}})(?P<of>\d{{4}}|\d\d)
    |(?P<name>[^\W\d]{{3,12}})[. ]{{1,2}}(?P<on>\d\d?)(?:st|nd|rd|th)?,?[ ](?P<in>\d{{4}})
    )
    (?:(?:[T:]|,?[ ])(?P<time>\d\d?:\d\d(?::\d\d)?)(?:[.,]\d+)?[ ]?(?P<half>[AaPp][Mm])?{ZONE}?)?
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
    if seconds is None:
        return None
    if found["year"]:
        return Written((int(found["year"]), int(found["month"]), int(found["day"])), False, False, seconds)
    if found["first"]:
        year, short = _year(found["last"])
        is_open = found["between"] != "."
        return Written((year, int(found["second"]), int(found["first"])), is_open, short, seconds)
    month = _month(found["word"] or found["name"])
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


@lru_cache(maxsize=1024)
def _month(word: str) -> int | None:
    """The only month that has a name which the word spells out or abbreviates."""
    start = "".join(one for one in unicodedata.normalize("NFD", word.casefold()) if not unicodedata.combining(one))
    months = [number for number, names in enumerate(_MONTH_NAMES, 1) if f" {start}" in f" {names}"]
    return months[0] if len(months) == 1 else None


def _year(digits: str) -> tuple[int, bool]:
    if len(digits) == 4:
        return int(digits), False
    return int(digits) + (2000 if int(digits) < CENTURY_ENDS else 1900), True


def _seconds(time: str | None, half: str) -> int | None:
    """Seconds since midnight; None for an impossible time. 24:00 ends a day, and second 60 is a leap second."""
    if time is None:
        return 0
    hours, minutes, seconds = (*map(int, time.split(":")), 0)[:3]
    if minutes > 59 or seconds > 60 or (hours, minutes, seconds) > (24, 0, 0):
        return None
    if hours > {"am": 12, "pm": 23, "": 24}[half]:
        return None
    if half:
        hours = hours % 12 + (12 if half == "pm" else 0)
    return hours * 3600 + minutes * 60 + seconds
