"""What a column's cells are: numbers, dates or categories.

Each distinct cell is looked at once. What people write among numbers counts as missing, and what could also be meant
otherwise is asked.
"""

import datetime
import math
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.values.cells import (
    SIGNS,
    Cell,
    as_text,
    is_missing,
    is_missing_word,
    negative_signs,
    plain,
    tidy_batches,
)
from bflnode.fl.tables.values.dates import Written, day_first_of, days_since_epoch, written_date
from bflnode.fl.tables.values.numerals import UNSURE, Numeral, is_limit, numeral
from bflnode.fl.tables.values.raw import IndexedCells
from bflnode.fl.tables.values.table import (
    MIN_PERSONS,
    Ambiguity,
    Column,
    Kind,
    Reading,
    Remarks,
    SpellingNote,
    setting_for,
    text_column,
)

from .gaps import CODE_QUESTION, ask_about_gaps, codes_among, missing_line

CATEGORY_QUESTION = "Is the column categorical?"

MAX_STRAY = 0.1
"""Share of cells among numbers or dates that may be something else and count as missing."""

MAX_CATEGORIES = 50
"""Up to so many values, or a tenth of the rows, those that differ in letter case are the same."""

MANY = 10_000
"""Distinct cells from which on a column of texts can only identify its records."""

MAX_SIGN = 10
"""Characters that no spelling of a missing value has."""

MAX_GRADES = 5
"""Up to so many integers beside a recurring text, as in 0, 1, 2, 3+, are categories."""

_LETTER_CODE = re.compile(r"[A-Z][0-9]{2,4}(?:\.[0-9]{1,2})?")
"""Such as ICD-9's V57 and E880.9, which stand among numeric codes."""

SAMPLE = 1000
"""Distinct cells that show what a file's other cells mean."""


@dataclass(frozen=True, slots=True)
class Habits:
    """How a whole file writes.

    Attributes:
        decimal: its decimal mark, `.` or `,`, or None if that isn't told.
        likely_decimal: the likelier mark where it isn't told.
        day_first: whether days stand before months, or None.
        stated: the answers, whose settings for single columns override the inference.
    """

    decimal: str | None = None
    likely_decimal: str = "."
    day_first: bool | None = None
    stated: Reading = field(default_factory=Reading)


@dataclass(frozen=True, slots=True)
class Cells:
    """The cells of one column.

    Attributes:
        name: of the column.
        values: its distinct cells.
        codes: (rows,) which of them each cell is.
        rows: (rows,) the numbers that a spreadsheet shows.
        missing: `Reading.missing` for this column, or None.
    """

    name: str
    values: Sequence[Cell]
    codes: NDArray[np.int32]
    rows: NDArray[np.int64]
    missing: tuple[str, ...] | None = None

    def row_of(self, place: int) -> int:
        """Where a distinct cell stands first."""
        return int(self.rows[np.argmax(self.codes == place)])


def decimal_marks(values: Iterable[Cell]) -> set[str]:
    """The decimal marks that some cells prove."""
    written = (numeral(plain(value)) for value in islice(values, SAMPLE) if isinstance(value, str))
    return {found.mark for found in written if found is not None} - {"", UNSURE}


def date_order(values: Iterable[Cell]) -> bool | None:
    """Whether some cells prove that days stand before months, or None."""
    written = (written_date(plain(value)) for value in islice(values, SAMPLE) if isinstance(value, str))
    return day_first_of(date for date in written if date is not None)


def column_of(cells: Cells, habits: Habits, remarks: Remarks) -> Column:
    """The column, as what most of its cells are."""
    raw = IndexedCells(cells.values, cells.codes)
    if _are_identifiers(cells.values):
        return replace(text_column(cells.name, _identifier_texts(cells.values), cells.codes), raw=raw)
    return replace(_Judge(cells, habits, remarks).column(), raw=raw)


def _identifier_texts(values: Sequence[Cell]) -> NDArray[np.object_]:
    texts = list[Cell | None]()
    for batch, keys in tidy_batches(values):
        if keys is not None and SIGNS.isdisjoint(keys):
            texts += batch
        else:
            texts += (None if len(text) < MAX_SIGN and is_missing(text) else text for text in map(as_text, batch))
    return np.array(texts, dtype=np.object_)


def _are_identifiers(values: Sequence[Cell]) -> bool:
    """Whether there are very many texts and none of a sample is a number or date: one needn't look at them all."""
    sample = values[:: max(1, len(values) // SAMPLE)]
    return len(values) > MANY and not any(
        not isinstance(value, str) or numeral(plain(value)) or written_date(plain(value)) for value in sample
    )


class _Judge:
    """Looks at one column."""

    def __init__(self, cells: Cells, habits: Habits, remarks: Remarks) -> None:
        self.cells = cells
        self.habits = habits
        self.remarks = remarks
        self.counts = np.bincount(cells.codes, minlength=len(cells.values)).tolist()
        self.texts = {place: plain(value) for place, value in enumerate(cells.values) if isinstance(value, str)}
        listed = {plain(value).casefold() for value in cells.missing or ()}
        self.listed = {place for place, text in self.texts.items() if not text or text.casefold() in listed}
        self.signs = {place for place in self.texts if is_missing(cells.values[place])} | self.listed

    def column(self) -> Column:
        """As numbers, else as dates, else as categories."""
        return self._numbers() or self._dates() or self._categories()

    def _note(self, text: str) -> None:
        self.remarks.notes.append(f"{self.cells.name}: {text}")

    def _ask(self, question: str, remedy: str) -> None:
        self.remarks.doubts.append(Ambiguity(self.cells.name, f"{self.cells.name}: {question}", remedy))

    def _count(self, places: Iterable[int]) -> int:
        return sum(self.counts[place] for place in places)

    def _number_column(self, value_of: dict[int, float], *, is_date: bool = False) -> Column:
        values = np.full(len(self.cells.values), math.nan)
        values[list(value_of)] = list(value_of.values())
        return Column(self.cells.name, Kind.NUMBER, values[self.cells.codes], is_date=is_date)

    def _strays(self, found: set[int], what: str) -> list[int] | None:
        """The few cells that aren't what was found, and which a person should know of; None if they aren't few."""
        others = [place for place in self.texts if place not in found and place not in self.signs]
        # "none" can be nought, unless Python wrote it.
        close = [place for place in others if is_limit(self.texts[place]) or self.texts[place] in ("none", "NONE")]
        strays = sorted(place for place in set(others) - set(close) if not is_missing_word(self.texts[place]))
        good, bad = self._count(found), self._count(strays)
        if not good or bad > MAX_STRAY * (good + bad) or (self.cells.missing == () and (close or strays)):
            if good > bad and self.cells.missing is None:
                question = f"{self._example(strays)} occurs among {what}. {CATEGORY_QUESTION}"
                self._ask(question, f"{missing_line(self.cells.name, ())}  # list the missing value codes, if any")
            return None
        if others and not close and not strays:
            self._note(f"{self._example(others)} counts as missing.")
        return [*close, *strays]

    def _said_of(self, strays: Sequence[int], what: str) -> tuple[list[str], str]:
        """What `ask_about_gaps` needs."""
        if not strays:
            return [], ""
        listed = [*(self.cells.missing or ()), *(self.texts[place] for place in strays)]
        return listed, f"{self._count(strays)} cells aren't {what}, such as {self._example(strays)}"

    def _example(self, places: Sequence[int]) -> str:
        return f"{self.texts[places[0]]!r} in row {self.cells.row_of(places[0])}"

    def _numbers(self) -> Column | None:
        own = {place: float(value) for place, value in enumerate(self.cells.values) if isinstance(value, int | float)}
        written = {
            place: found
            for place, text in self.texts.items()
            if place not in self.signs and (found := numeral(text)) is not None
        }
        units = Counter[str]()
        for place, found in written.items():
            units[found.unit] += self.counts[place]
        unit = max((unit for unit in units if unit), key=units.__getitem__, default="")
        if (stated := setting_for(self.cells.name, self.habits.stated.suffix)) is not None:
            unit = plain(stated)
        written = {place: found for place, found in written.items() if found.unit in ("", unit)}
        if not own and not written:
            # Of a column without values nobody can tell its kind: it is the same, however they are spelled.
            return self._number_column({}) if len(self.signs) == len(self.cells.values) else None
        if (code := _code_among(written)) is not None:
            self._note(f"{self._example([code])} looks like a code: the column is read as text.")
            return None
        strays = self._strays({*own, *written}, "numbers")
        if strays is None:
            return None
        if self._are_levels(strays, [*own.values(), *(found.value(".") for found in written.values() if strays)]):
            self._note(f"{self._example(strays)} looks like a code: the column is read as text.")
            return None
        if unit and units[""]:
            question = f"Some numbers have the unit {unit!r} and others none. Are all in that unit?"
            self._ask(question, "Use one unit and format for the whole column.")
        elif unit:
            self._note(f"ignored the unit {unit!r}.")
        mark = self._decimal_mark(written)
        column = self._number_column(own | {place: found.value(mark) for place, found in written.items()})
        suspects = codes_among(column) if self.cells.missing is None else []
        ask_about_gaps(column.name, self.remarks, *self._said_of(strays, "numbers"), suspects)
        return column

    def _are_levels(self, strays: Sequence[int], numbers: Sequence[float]) -> bool:
        """Whether the texts among a column's numbers show that all its values are categories."""
        if self._count(strays) < MIN_PERSONS:
            return False
        are_grades = len(set(numbers)) <= MAX_GRADES and all(number.is_integer() for number in numbers)
        return are_grades or all(_LETTER_CODE.fullmatch(self.texts[place]) for place in strays)

    def _decimal_mark(self, written: dict[int, Numeral]) -> str:
        """What unsure marks are."""
        if stated := setting_for(self.cells.name, self.habits.stated.decimal_in):
            return stated
        unsure = [place for place, found in written.items() if found.mark == UNSURE]
        proven = {found.mark for found in written.values()} - {"", UNSURE}
        if len(proven) == 1:
            return proven.pop()
        if self.habits.decimal:
            return self.habits.decimal
        mark = self.habits.likely_decimal
        if unsure:
            value = written[unsure[0]].value(mark)
            self._ask(f"Is {self._example(unsure)} the number {value:g}?", f'decimal = "{mark}"  # or the other mark')
        return mark

    def _dates(self) -> Column | None:
        own = {
            place: days_since_epoch(value)
            for place, value in enumerate(self.cells.values)
            if isinstance(value, datetime.date)
        }
        written = {
            place: found
            for place, text in self.texts.items()
            if place not in self.signs and (found := written_date(text)) is not None
        }
        if not own and not written:
            return None
        order = self.habits.day_first if self.habits.day_first is not None else day_first_of(written.values())
        days = {place: found.days(day_first=order is not False) for place, found in written.items()}
        real = own | {place: day for place, day in days.items() if day is not None}
        strays = self._strays(set(real), "dates")
        if strays is None:
            return None
        ask_about_gaps(self.cells.name, self.remarks, *self._said_of(strays, "dates"))
        self._ask_about_dates({place: found for place, found in written.items() if place in real}, order)
        return self._number_column(real, is_date=True)

    def _ask_about_dates(self, written: dict[int, Written], order: bool | None) -> None:
        unsure = [place for place, found in written.items() if found.is_open and found.numbers[1] != found.numbers[2]]
        if unsure and order is None:
            _, month, day = written[unsure[0]].numbers
            question = f"Is {self._example(unsure)} day {day} of month {month}?"
            self._ask(question, "day_first = true  # or false")
        short = [place for place, found in written.items() if found.has_short_year]
        if short and self.cells.missing is None:
            question = f"Is {self._example(short)} in the year {written[short[0]].numbers[0]}?"
            self._ask(question, f"{missing_line(self.cells.name, ())}  # if so; else write years with four digits")

    def _categories(self) -> Column:
        negative = negative_signs(self.texts.values())
        signs = {place for place in self.signs if self.texts[place] not in negative}
        gone = self.listed if self.cells.missing == () else signs | self.listed
        if self.cells.missing is None:
            gone = gone | self._missing_words()
        kept = {place: as_text(value) for place, value in enumerate(self.cells.values) if place not in gone}
        groups: dict[str, list[int]] = {}
        for place, text in kept.items():
            groups.setdefault(plain(text).casefold().rstrip("."), []).append(place)
        values = np.full(len(self.cells.values), None, dtype=np.object_)
        if len(groups) <= max(MAX_CATEGORIES, len(self.cells.codes) / 10):
            for places in groups.values():
                spelling = kept[max(places, key=lambda place: (self.counts[place], kept[place].islower()))]
                if len(spellings := {kept[place] for place in places}) > 1:
                    # The note names no result, because a schema may spell the level in yet another way.
                    merged = ", ".join(map(repr, sorted(spellings)))
                    self.remarks.notes.append(SpellingNote(f"{self.cells.name}: {merged} count as one value."))
                kept |= dict.fromkeys(places, spelling)
        for place, text in kept.items():
            values[place] = text
        return text_column(self.cells.name, values, self.cells.codes)

    def _missing_words(self) -> set[int]:
        """Words that mean "missing" here, which is asked where they could be values."""
        words = [place for place, text in self.texts.items() if place not in self.signs and is_missing_word(text)]
        others = [text for place, text in self.texts.items() if place not in self.signs and place not in words]
        if not others:
            return set()
        # R writes NA for whatever is missing; among other codes of two letters, it is one.
        are_codes = all(len(text) == 2 and text.isupper() for text in others)
        missing = {place for place in words if self.texts[place] == "NA" and not are_codes}
        if unsure := [place for place in words if place not in missing]:
            text = self.texts[unsure[0]]
            question = f"Is {self._example(unsure)} {CODE_QUESTION} It is read as a real value."
            self._ask(question, f"{missing_line(self.cells.name, [text])}  # or [] if it is a value")
        return missing


def _code_among(written: dict[int, Numeral]) -> int | None:
    """A whole number that rather identifies something: too long, padded with zeros, or like 1E5."""
    whole = [found for found in written.values() if found.digits.isdigit()]
    shortest = min((len(found.digits) for found in whole if not found.is_padded), default=math.inf)
    are_powers = all(found.power[:1] == "E" and found.power[1:].isdigit() for found in written.values())
    for place, found in written.items():
        if found.is_long or are_powers or (found.is_padded and len(found.digits) <= shortest):
            return place
    return None
