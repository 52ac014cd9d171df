"""Heuristics for the role of a column: identifier, code, count, free text, birth date or pair of measurements.

They look at names and at all rows, so they serve drafting only. Training reads each cell by the schema.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.schemas.derived import PAIR, can_derive, derive
from bflnode.fl.tables.schemas.translation import distinct
from bflnode.fl.tables.values.cells import is_number, name_words, plain
from bflnode.fl.tables.values.numerals import limit_of, number_in, numeral
from bflnode.fl.tables.values.raw import IndexedCells
from bflnode.fl.tables.values.table import Column, Kind, Table
from bflnode.fl.tables.values.units import quantity_of

NEARLY_ALL = 0.9
"""The proportion of cells that decides a column's role; the rest may be errors."""

MIN_SERIAL_ROWS = 50
"""In fewer rows, a measurement can have no ties by chance."""

EXPECTED_TIES = 10
"""Integers without a tie are serial numbers if random ones would have so many: the chance is exp(-10)."""

MIN_KEY_DIGITS = 7
"""Distinct integers that all have the same length of at least so many digits are keys: amounts vary in length."""

MIN_TEXT_WORDS = 4
"""Mean words per distinct value from which a column is free text."""

MAX_AGE = 125
"""Years; a derived age beyond this shows that a date was misread."""


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_KEY_WORDS = _words("id uuid guid identifier key seqn ssn mrn rownames")
_SERIAL_WORDS = _words("nr no nbr num number nummer index idx row obs seq serial record case code unnamed column")
_CODE_WORDS = _words(
    "id code icd cpt drg atc loinc snomed zip zipcode postcode plz fips naics diag diagnosis dx type category race "
    "ethnicity occupation religion marital region state country county district ward department site centre center "
    "hospital clinic inst institution"
)
_COUNT_WORDS = _words("count counts cnt num number anzahl")
_AMOUNT_WORDS = _COUNT_WORDS | _words(
    "n no age time year years month months day days hours minutes since to in per at distance duration rate total score"
)
_SPLITS = _words("train training test testing val valid validation dev holdout")
_BIRTH = re.compile(r"birth|\bbdate|\bdob\b|\bborn\b|geburt|naissance|nacimiento|brthdt")
_LATER_EVENT = re.compile(r"death|died|\bdod\b|disch|\bend\b|last|follow|\bout\b|event|sterbe|entlass")
_PRESSURE = re.compile(r"\b(?:ni)?bp\b|\brr\b|pressure|druck|tension")


def is_record_identifier(column: Column) -> bool:
    """Whether a numeric column numbers the records, judging by its name or by an unlikely absence of ties."""
    if column.numbers is None or column.is_date or quantity_of(column.name):
        return False
    numbers = column.numbers[~np.isnan(column.numbers)]
    part = numbers[: len(numbers) // 5]
    if len(numbers) - len(part) + len(np.unique(part)) < NEARLY_ALL * len(numbers):  # too many ties already
        return False
    values, words = len(np.unique(numbers)), name_words(column.name)
    if values < 2 or values < NEARLY_ALL * len(numbers):
        return False
    if _KEY_WORDS.intersection(words):
        return True
    if values < len(numbers) or np.any(numbers % 1):
        return False
    if not words or words[-1] in _SERIAL_WORDS:
        return True
    if values >= MIN_SERIAL_ROWS and numbers.min() >= 10 ** (MIN_KEY_DIGITS - 1):
        shortest, longest = np.floor(np.log10([numbers.min(), numbers.max()]))
        if shortest == longest:
            return True
    low, high = np.quantile(numbers, (0.25, 0.75))
    return values >= MIN_SERIAL_ROWS and bool(values**2 / (4 * (high - low)) >= EXPECTED_TIES)


def has_compact_dates(column: Column) -> bool:
    """Whether a numeric column's values are dates of the form YYYYMMDD, as in HL7 and DICOM."""
    if column.numbers is None:
        return False
    numbers = column.numbers[(column.numbers >= 1900_00_00) & (column.numbers < 2100_00_00)]
    month, day = numbers // 100 % 100, numbers % 100
    is_date = np.isin(month, range(1, 13)) & np.isin(day, range(1, 32))
    return bool(is_date.sum() > NEARLY_ALL * np.count_nonzero(np.isfinite(column.numbers)))


def is_code(column: Column) -> bool:
    """Whether the name says that the column's numbers are labels, as in `icd9` or `admission_type_id`."""
    words = name_words(column.name)
    if column.numbers is None or not words or (words[-1] not in ("id", "code") and _AMOUNT_WORDS.intersection(words)):
        return False
    if "icd" in words or words[-1] in ("code", "diag", "diagnosis", "dx"):
        return True
    # A column "hospital" that is mostly 0 counts stays.
    is_count = words[-1] != "id" and np.mean(column.numbers == 0) > 0.5
    return words[-1] in _CODE_WORDS and not is_count and not np.any(column.numbers % 1 > 0)


def is_quantity(name: str) -> bool:
    """Whether the name says that even a few small integers are amounts rather than codes."""
    return bool(_COUNT_WORDS.intersection(name_words(name)))


def is_birth_date(column: Column) -> bool:
    """Whether the column holds dates of birth."""
    return column.is_date and _mentions(_BIRTH, column.name)


def is_birthday_part(name: str) -> bool:
    """Whether the name denotes the day or month of birth, which helps to identify a person."""
    return set(name_words(name)) - {"of"} in ({"birth", "day"}, {"birth", "month"})


def is_split(texts: Sequence[str]) -> bool:
    """Whether distinct values name the parts of a train/test split."""
    return len(texts) > 1 and all(text.casefold() in _SPLITS for text in texts)


def with_numeric_labels(column: Column) -> Column:
    """Make a labelled column numeric if its value labels only repeat the codes."""
    if column.texts is None or not column.label_codes:
        return column
    texts, places = distinct(column)
    if any(number_in(text) != column.label_codes.get(text) for text in texts):
        return column
    return replace(column, kind=Kind.NUMBER, texts=None, numbers=np.array([*map(number_in, texts), np.nan])[places])


def is_free_text(texts: Sequence[str]) -> bool:
    """Whether distinct values are phrases or sentences."""
    return sum(text.count(" ") + 1 for text in texts) >= MIN_TEXT_WORDS * len(texts)


def is_number_with_words(name: str, texts: Sequence[str]) -> bool:
    """Whether a text column's distinct values are measurements, apart from a few words such as "not done"."""
    others = [text for text in texts if not is_number(text) and not limit_of(text)]
    if not 0 < len(others) <= (1 - NEARLY_ALL) * len(texts) or _CODE_WORDS.intersection(name_words(name)):
        return False
    return not any(map(str.isdigit, "".join(others)))


def with_limits(column: Column, decimal: str) -> Column:
    """Fill in a numeric column's censored values with their limits."""
    if column.numbers is None or column.is_date or column.label_codes or not isinstance(column.raw, IndexedCells):
        return column
    found = [numeral(limit_of(plain(cell))) if isinstance(cell, str) else None for cell in column.raw.values]
    limits = np.array([np.nan if limit is None else limit.value(decimal) for limit in found])[column.raw.codes]
    return replace(column, numbers=np.where(np.isnan(limits), column.numbers, limits))


def derived_columns(table: Table, column: Column) -> Iterator[tuple[str, Column]]:
    """Yield the numeric columns that can replace this one: a name for each, and its values named by the expression."""
    if is_birth_date(column) and not any(quantity_of(other.name) == "age" for other in table.columns):
        dates = [one for one in table.columns if one.is_date and not _mentions(_LATER_EVENT, one.name)]
        expressions = [f"years({column.name}, {one.name})" for one in dates if not is_birth_date(one)]
        ages = [derive(table, one, _numbers) for one in expressions if can_derive(table, one)]
        ages = [age for age in ages if np.mean((_numbers(age) >= 0) & (_numbers(age) < MAX_AGE)) >= NEARLY_ALL]
        if ages:
            # The earliest date is the least likely to depend on the outcome.
            yield "age", min(ages, key=lambda age: float(np.nanmean(_numbers(age))))
    elif column.texts is not None and _mentions(_PRESSURE, column.name):
        texts, places = distinct(column)
        is_pair = np.array([PAIR.fullmatch(plain(text)) is not None for text in texts])
        if texts and is_pair[places[places >= 0]].mean() > 0.5:
            for part, name in enumerate(("systolic", "diastolic"), 1):
                yield f"{column.name} {name}", derive(table, f"{column.name}[{part}]", _numbers)


def _mentions(pattern: re.Pattern[str], name: str) -> bool:
    return pattern.search(" ".join(name_words(name))) is not None


def _numbers(column: Column) -> NDArray[np.float64]:
    assert column.numbers is not None, "dates and derived columns are numeric"
    return column.numbers
