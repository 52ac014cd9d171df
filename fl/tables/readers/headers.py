"""Recognises header rows: by known names, by their contrast with the records, and where a file repeats them."""

import re
from collections.abc import Iterable, Sequence

from bflnode.fl.tables.values.cells import Cell, as_text, is_missing, is_missing_word, is_number, is_word, plain
from bflnode.fl.tables.values.numerals import numeral
from bflnode.fl.tables.values.table import name_key

LEADING_CELLS = 3
"""A later header has a known name among so many first cells. Looking no further keeps large imports fast."""

SAMPLE_ROWS = 50
"""Records that are compared with a possible header."""

_BYTE_ORDER_MARK = "\ufeff"

_DASHES = re.compile(r"[-=_+|: ]*")
_LONG_DASH = re.compile(r"[-=_]{3}")
_NUMBERS = re.compile(r"\d+(?:[.,]\d+)*")


def is_underline(row: Sequence[Cell]) -> bool:
    """Whether a row only has dashes, as SQL clients print them below a header. A lone `---` is a missing value."""
    if not all(isinstance(cell, str) and _DASHES.fullmatch(cell) for cell in row):
        return False
    return list(row) != ["---"] and any(_LONG_DASH.search(str(cell)) for cell in row)


def name_keys(cells: Iterable[Cell]) -> frozenset[str]:
    """The cells as names are compared. Those without a letter are left out, because records have them too."""
    return frozenset(key for key in map(_key, cells) if any(map(str.isalpha, key)))


def odd_name_places(top: Sequence[Cell], below: Sequence[Sequence[Cell]]) -> set[int]:
    """The cells such as `30d_mortality` or `65+`, if another cell of the row is evidently a name."""
    odd, has_evident_name = set(), False
    for place, cell in enumerate(top):
        if (is_missing(cell) and cell != "#") or _is_bare_number(cell) or is_missing_word(as_text(cell)):
            continue
        cells = (row[place] for row in below[:SAMPLE_ROWS] if place < len(row))
        values = [one for one in cells if not (is_missing(one) or is_missing_word(as_text(one)))]
        if _shape(cell) in map(_shape, values):
            return set()
        if not is_word(cell):
            odd.add(place)
        elif values and (all(map(is_number, values)) or 2 * len(set(values)) <= len(values)):
            has_evident_name = True
    return odd if has_evident_name else set()


class LaterHeaders:
    """Compares rows with the header. Each verdict depends on that row alone, and so is the same in every reader.

    Attributes:
        spellings: a row can only be a header if one of its `LEADING_CELLS` is among these.
        min_names: and only if so many of its cells are.
    """

    def __init__(self, header: Sequence[Cell]) -> None:
        self._texts = _texts(header)
        self._keys = list(map(name_key, self._texts))
        self._names = name_keys(header)
        cells = {cell for cell in header if cell != "" and not _is_bare_number(cell)} or set(header[:1])
        cased = {case(as_text(cell)) for cell in cells for case in (str, str.lower, str.upper, str.title)}
        marked = {_BYTE_ORDER_MARK + form for name in cased for form in (name, f'"{name}"')}
        self.spellings: set[Cell] = cells | cased | marked
        self.min_names = 2 if len(self._names) > 2 else 1

    def may_be_header(self, row: Sequence[Cell]) -> bool:
        """A quick test that rules out most records, also those with a value that is spelled like its column."""
        if self.spellings.isdisjoint(row[:LEADING_CELLS]):
            return False
        return len(self.spellings.intersection(row)) >= self.min_names

    def is_repeated(self, row: Sequence[Cell]) -> bool:
        """Whether a row has the same names in the same order. R writes no cell above its row names."""
        texts = _texts(row)
        if self._texts in (texts, ["", *texts]):
            return True
        # Below "Smoker, Diabetic", the row "smoker, diabetic" may be a record.
        return len(self._names) > 2 and list(map(name_key, texts)) == self._keys

    def is_reordered(self, row: Sequence[Cell]) -> bool:
        """Whether a row mostly has the header's names, and some of them in another column."""
        keys = list(map(name_key, _texts(row)))
        if self._names and sorted(keys) == sorted(self._keys):
            return keys != self._keys
        places = [place for place, key in enumerate(keys) if key in self._names]
        others = [key for key in keys if key not in self._names]
        are_distinct = len({keys[place] for place in places}) == len(places)
        if not are_distinct or len(places) <= max(1, len(others)) or any(map(_is_bare_number, others)):
            return False
        return any(self._keys[place : place + 1] != [keys[place]] for place in places)


def _text(cell: Cell) -> str:
    """A byte order mark inside a file also keeps the quotes of its cell from being parsed."""
    text = as_text(cell)
    return text[1:].strip('"') if text.startswith(_BYTE_ORDER_MARK) else text


def _texts(row: Sequence[Cell]) -> list[str]:
    texts = list(map(_text, row))
    while texts and not texts[-1]:
        texts.pop()
    return texts


def _key(cell: Cell) -> str:
    return name_key(_text(cell))


def _shape(cell: Cell) -> str:
    """Equal for `5 kg` and `7.5 kg`, and for two dates."""
    return _NUMBERS.sub("0", as_text(cell))


def _is_bare_number(cell: Cell) -> bool:
    found = numeral(plain(as_text(cell)))
    return found is not None and not found.unit
