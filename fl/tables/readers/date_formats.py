"""The display formats by which SPSS, Stata and SAS mark numbers as dates; pyreadstat converts only some of them."""

import datetime
import re

from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.raw import cell_text

_ORIGIN = datetime.datetime(1960, 1, 1)
_SPSS_ORIGIN = datetime.datetime(1582, 10, 14)

_STATA = {
    "day": r"%-?t?d.*",
    "millisecond": r"%-?t[cC](?:.*[DdNnYyJj].*)?",  # without a day, month or year it is a time of day
    "week": r"%-?tw.*",
    "month": r"%-?tm.*",
    "quarter": r"%-?tq.*",
    "half-year": r"%-?th.*",
}
_SPSS = {"SPSS second": r"(?i)(?:MOYR|QYR|WKYR)[0-9.]*"}
_SAS = {
    "day": (
        r"(?i)(?:(?:DDMMYY|MMDDYY|YYMMDD|MMYY|YYMM|YYQ|YYQR)[BCDNPS]?|DATE|DAY|DOWNAME|JULDAY|JULIAN|MONNAME|MONTH|MONYY"
        r"|YYMON|QTRR?|YEAR|(?:WEEK|WORD)DAT[EX]|WEEKDAY|(?:YY)?WEEK[UVW]|NLDATE[A-Z]*|MINGUO|NENGO|H(?:EB)?DATE"
        r"|[A-Z]{3}DF(?:DD|DE|DN|DWN|MN|MY|WDX|WKX)|(?:B|E|IS)8601DA)[0-9.]*"
    ),
    "second": (
        r"(?i)(?:DATETIME|DATEAMPM|MDYAMPM|DT(?:MONYY|WKDATX|YEAR|YYQC)|NLDATM(?!TM|TZ)[A-Z]*|[A-Z]{3}DFDT"
        r"|(?:B|E|IS)8601(?:D[NTXZ]|LX))[0-9.]*"
    ),
}
_FORMATS = {"dta": _STATA, "sav": _SPSS, "por": _SPSS, "sas7bdat": _SAS, "xport": _SAS}

_SECONDS = {"day": 86_400, "second": 1, "SPSS second": 1, "millisecond": 0.001}
_MONTHS = {"month": 1, "quarter": 3, "half-year": 6}
_STATA_WEEKS = 52
"""Every year has as many; the last one is longer."""


def date_unit(kind: str, display_format: str) -> str:
    """Return the unit in which a variable of a file of this kind counts time; empty if the format is no date."""
    return next((unit for unit, pattern in _FORMATS[kind].items() if re.fullmatch(pattern, display_format)), "")


def stored_date(number: float, unit: str) -> Cell:
    """Return the date, which for a period is its first day; a number outside the calendar becomes a text."""
    try:
        if unit in _MONTHS:
            years, month = divmod(int(number // 1) * _MONTHS[unit], 12)
            return datetime.date(_ORIGIN.year + years, month + 1, 1)
        if unit == "week":
            years, weeks = divmod(int(number // 1), _STATA_WEEKS)
            return datetime.date(_ORIGIN.year + years, 1, 1) + datetime.timedelta(weeks=weeks)
        origin = _SPSS_ORIGIN if unit == "SPSS second" else _ORIGIN
        moment = origin + datetime.timedelta(seconds=number * _SECONDS[unit])
    except (OverflowError, ValueError):
        return f"no date ({cell_text(number)})"
    return moment if unit in ("second", "millisecond") else moment.date()
