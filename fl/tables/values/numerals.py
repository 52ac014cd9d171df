"""Numbers as people write them: 1.234,50 € and (12.3) and 5-."""

import math
import re
from dataclasses import dataclass

MAX_DIGITS = 15
"""A float holds so many; longer whole numbers identify something."""

UNSURE = "?"
"""The decimal mark of 1,234: thousands or decimals."""

_NUMERAL = re.compile(
    r"""'?
    (?P<before>[€$£¥]|(?:[A-Z]{3}(?=[ ])))?[ ]?
    (?P<sign>\([-+]?|[-+])?[ ]?
    (?P<digits>\d[\d.,'’ ]*|[.,]\d+)(?<![ ])
    (?P<power>[eE][-+]?\d{1,3})?
    (?P<end>\)|-)?
    (?P<after>[ ]?(?:[%‰€$£¥°]|[a-zµμ])[^\d<>=,;]{0,11}|[ ][A-Z][^\d<>=,;]{0,11})?
    """,
    re.VERBOSE | re.ASCII,
)
_GROUPED = re.compile(r"\d{1,3}(?:([ '’.,])\d{3})(?:\1\d{3})*(?:(?!\1)[.,]\d*)?")
_SIMPLE = re.compile(r"\d+(?:[.,]\d*)?|[.,]\d+")
_LIMIT = re.compile(r"(?:[<>≤≥~]=?|ca\.?|über|unter|over|under) ?(.+)|(.+?)\+", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Numeral:
    """A written number.

    Attributes:
        digits: with marks for thousands and decimals.
        mark: the decimal mark, `UNSURE`, or nothing for a whole number.
        is_negative: by a minus on either side, or in brackets.
        power: as in `e-05`.
        unit: what stands beside it.
    """

    digits: str
    mark: str
    is_negative: bool
    power: str
    unit: str

    def value(self, mark: str) -> float:
        """The number, where an unsure mark is the given one."""
        mark = mark if self.mark == UNSURE else self.mark
        kept = "".join(
            "." if letter == mark else letter for letter in self.digits if letter.isdigit() or letter == mark
        )
        return float(f"{'-' if self.is_negative else ''}{kept}{self.power}")

    @property
    def is_padded(self) -> bool:
        """Whether it is a whole number with a zero in front, such as a postcode."""
        return len(self.digits) > 1 and self.digits[0] == "0" and self.digits.isdigit()

    @property
    def is_long(self) -> bool:
        """Whether a float can't hold it."""
        return self.digits.isdigit() and len(self.digits) > MAX_DIGITS


def numeral(text: str) -> Numeral | None:
    """What a plain text says as a number, or None if it is none."""
    found = _NUMERAL.fullmatch(text)
    if found is None:
        return None
    digits, sign, end = found["digits"], found["sign"] or "", found["end"] or ""
    if (sign[:1] == "(") != (end == ")") or (sign and end == "-"):
        return None
    mark = _decimal_mark(digits)
    if mark is None:
        return None
    is_negative = "-" in sign + end or end == ")"
    return Numeral(
        digits, mark, is_negative, found["power"] or "", ((found["before"] or "") + (found["after"] or "")).strip()
    )


def is_limit(text: str) -> bool:
    """Whether a text says that a number is more or less than something: <5, 60+."""
    return bool(limit_of(text))


def limit_of(text: str) -> str:
    """Return the number in a censored value, as it is written; an empty string for any other text."""
    found = _LIMIT.fullmatch(text)
    return (found[1] or found[2]) if found is not None and numeral(found[1] or found[2]) is not None else ""


def _decimal_mark(digits: str) -> str | None:
    """What the digits prove; None if they are grouped like no number."""
    grouped = _GROUPED.fullmatch(digits)
    if grouped:
        marks = [letter for letter in digits if letter in ".,"]
        if not marks:
            return ""
        if grouped[1] not in ".,":
            return marks[-1]
        if len(set(marks)) == 2:
            return marks[-1]
        if len(marks) > 1:
            return "," if grouped[1] == "." else "."
        return marks[0] if digits[0] == "0" else UNSURE
    if not _SIMPLE.fullmatch(digits):
        return None
    return next((letter for letter in digits if letter in ".,"), "")


def number_in(text: str) -> float:
    """The number that a text is, or NaN."""
    try:
        number = float(text)
    except ValueError:
        return math.nan
    return number if math.isfinite(number) else math.nan
