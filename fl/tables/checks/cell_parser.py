"""Parse one cell as the type that the schema declares. Nothing here sees another row."""

import datetime
import math
from collections.abc import Mapping
from dataclasses import dataclass

from bflnode.fl.tables.schemas.columns import (
    DATE,
    CategoryColumn,
    NumberColumn,
    SchemaColumn,
    TargetClass,
    comparable,
    text_of,
)
from bflnode.fl.tables.schemas.translation import OTHER
from bflnode.fl.tables.values.cells import Cell, as_text, is_missing_category, match_key, plain
from bflnode.fl.tables.values.dates import days_since_epoch, written_date
from bflnode.fl.tables.values.numerals import is_limit, number_in, numeral
from bflnode.fl.tables.values.zones import utc_offset_s

Value = float | str | None
"""A number, a text, or None for a missing value."""


@dataclass(frozen=True, slots=True)
class Notation:
    """How a column writes its values.

    Attributes:
        decimal: the decimal mark of ambiguous numbers such as 1,234.
        day_first: "true" if 03/04/2024 is in April, else "false".
        suffix: the unit of measurement that may stand beside a number.
    """

    decimal: str = "."
    day_first: str = "true"
    suffix: str = ""


def possible_notations(cell: Cell) -> list[Notation]:
    """List the notations that could give the cell different values."""
    found = numeral(plain(as_text(cell)))
    return [Notation(mark, order, found.unit if found else "") for mark, order in ((".", "true"), (",", "false"))]


class CellParser:
    """Parses the cells of one input column, or of the target."""

    def __init__(
        self,
        entry: SchemaColumn | tuple[TargetClass, ...],
        renamed: Mapping[str, str],
        missing: tuple[str, ...] | None,
        *,
        in_utc: bool = False,
    ) -> None:
        """Prepare the lookups.

        Args:
            entry: the schema's column, or the classes of the target.
            renamed: the site's `value` answers for the column.
            missing: the site's `missing` answer for the column, if there is one.
            in_utc: whether a time with a zone counts in UTC instead of as written.
        """
        levels, aliases = list[str](), list[str]()
        if isinstance(entry, CategoryColumn):
            levels, aliases = [level for level in entry.levels if comparable(level) != OTHER], list(entry.missing)
        elif isinstance(entry, tuple):
            levels, aliases = [value for one in entry for value in one.values], [one.name for one in entry]
        self.is_number = isinstance(entry, NumberColumn)
        self.is_date = isinstance(entry, NumberColumn) and entry.unit == DATE
        self._is_numeric = _are_numbers(levels) or (bool(renamed) and _are_numbers(list(renamed)))
        self._has_country_codes = all(len(level) == 2 and level.isupper() for level in levels)
        known = [*aliases, *levels, *renamed]
        self._exact = {comparable(text): text for text in known}
        self._loose = {match_key(text): text for text in known}
        self._in_utc = in_utc
        self._missing = missing
        self._missing_texts = {plain(text).casefold() for text in missing or ()}
        self._missing_numbers = set(map(number_in, missing or ()))

    def known(self, cell: Cell) -> str | None:
        """Return the value in the schema or the answers that the cell spells, if any."""
        return self._exact.get(comparable(as_text(cell)), self._loose.get(match_key(cell)))

    def parse(self, cell: Cell, notation: Notation) -> Value:
        """Return the cell's value; a text that has no meaning is returned as it is."""
        text = plain(as_text(cell))
        number = self._number(cell, text, notation)
        is_number = math.isfinite(number)
        if text.casefold() in self._missing_texts or (is_number and number in self._missing_numbers):
            return None
        known = self.known(cell)
        if known is not None:
            return number if is_number and text_of(number) == known else known
        if is_number:
            return number
        return None if self._is_missing(text) else as_text(cell)

    def _is_missing(self, text: str) -> bool:
        if self._is_numeric and is_limit(text):
            return self._missing != ()
        if text == "NA" and self._has_country_codes and not self._is_numeric:
            return False
        return is_missing_category(text, self._missing, among_numbers=self._is_numeric)

    def _number(self, cell: Cell, text: str, notation: Notation) -> float:
        if not self.is_date:
            if isinstance(cell, int | float):
                return float(cell)
            found = numeral(text)
            if found is not None and (not found.unit or (self._is_numeric and found.unit == notation.suffix)):
                return found.value(notation.decimal)
            if self.is_number or not self._is_numeric:
                return math.nan
        if isinstance(cell, datetime.date):
            return days_since_epoch(cell)
        date = written_date(text)
        days = None if date is None else date.days(day_first=notation.day_first == "true")
        if days is None:
            return math.nan
        return days - (utc_offset_s(text) or 0) / 86_400 if self._in_utc else days


def _are_numbers(texts: list[str]) -> bool:
    return not any(math.isnan(number_in(text)) for text in texts)
