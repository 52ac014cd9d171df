"""From rows to columns, in bounded memory.

Most columns of large tables hold plain numbers, such as -12.5: those are parsed at once, some thousand cells together.
All other columns are kept as their distinct cells, which `kinds` then looks at one by one.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice, pairwise

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.raw import EncodedChunks

from .records import Row

CHUNK_ROWS = 500
"""Rows that are turned into columns together: few enough for a processor's cache."""

MOST_EXACT = 1e15
"""From here on, whole numbers rather identify something, and a float can't hold them all."""

_SIGNS = ("", "NA", "NaN", "?", "NULL")
"""Frequent spellings of a missing number; `cells` has them all."""

_BLANK = re.compile(r";\s+;")

_PADDED = re.compile(r";-?0[0-9]")
_POWER = re.compile(r"[eE][0-9]")
"""Postcodes, and wards such as 1E5: numbers to a parser, but maybe not to people."""

_PROOF = re.compile(r";-?0?\.|[0-9]{4}\.|\.[0-9]{1,2}[ ;]|\.[0-9]{4}")
"""What shows that a mark is for decimals: 1.234 could be over a thousand."""

_USUAL = r"(?:-?[0-9]+(?:\.[0-9]+)?(?:e[-+][0-9]{1,2})?|nan)"


class _Places(dict[Cell, int]):
    """A number for each distinct cell, in the order in which they come."""

    def __missing__(self, cell: Cell) -> int:
        place = self[cell] = len(self)
        return place


@dataclass(slots=True)
class GatheredColumn:
    """The cells of one column.

    Attributes:
        is_plain: whether all of them are plain numbers so far.
        numbers: those, in chunks.
        mark: their decimal mark; empty as long as none was seen.
        is_proven: whether that mark can't be one for thousands.
        places: else, the distinct cells,
        codes: and which of these each cell is, in chunks.
        is_broken: whether other cells came after plain numbers: the column must be gathered again.
        chunks: the text of the plain numbers, joined by semicolons.
        encoded: that text instead, if the column came dictionary-encoded.
        dictionary: the distinct cells of such a column, instead of `places`.
    """

    is_plain: bool = True
    numbers: list[NDArray[np.float64]] = field(default_factory=list)
    mark: str = ""
    is_proven: bool = False
    places: _Places = field(default_factory=_Places)
    codes: list[NDArray[np.int32]] = field(default_factory=list)
    is_broken: bool = False
    chunks: list[str] = field(default_factory=list)
    encoded: EncodedChunks | None = None
    dictionary: Sequence[Cell] = ()

    @property
    def cells(self) -> Iterable[Cell]:
        """The distinct cells, unless they are plain numbers."""
        return self.dictionary or self.places

    def add(self, cells: Sequence[Cell]) -> None:
        """Take the cells of some more rows."""
        if self.is_broken or (self.is_plain and self._add_numbers(cells)):
            return
        self.is_plain = False
        self.is_broken = bool(self.numbers)
        if self.is_broken:
            self.numbers.clear()
            self.chunks.clear()
        else:
            self.codes.append(np.fromiter(map(self.places.__getitem__, cells), np.int32, len(cells)))

    def _add_numbers(self, cells: Sequence[Cell]) -> bool:
        """Take them if they are plain numbers with the decimal mark of those before."""
        try:
            text = f";{';'.join(cells)};"  # type: ignore[arg-type]
        except TypeError:
            return False
        written = text[1:-1]
        mark = "," if "," in text else "." if "." in text else self.mark
        if self.mark not in ("", mark) or text.count(";") != len(cells) + 1:
            return False
        if mark == ",":
            if "." in text:
                return False
            text = text.replace(",", ".")
        for sign in _SIGNS:
            while sign[:1] in text and f";{sign};" in text:  # one character is found much sooner
                text = text.replace(f";{sign};", ";nan;")
        # NumPy would read a cell of spaces as -1.
        if (" " in text or "\t" in text) and (" ;" in text or "\t;" in text) and _BLANK.search(text):
            return False
        if _PADDED.search(text) or (("e" in text or "E" in text) and _POWER.search(text)):
            return False
        try:
            numbers = _parsed(text, is_long=len(cells) > CHUNK_ROWS)
        except ValueError:
            return False
        if len(numbers) != len(cells) or np.fmax.reduce(np.abs(numbers)) >= MOST_EXACT:
            return False
        self.mark = mark
        self.is_proven = self.is_proven or (mark != "" and _PROOF.search(text) is not None)
        self.numbers.append(numbers)
        self.chunks.append(written)
        return True


def _parsed(text: str, *, is_long: bool) -> NDArray[np.float64]:
    """The numbers between semicolons; raises `ValueError`, or stops, at a cell that is no number."""
    if is_long:
        import pyarrow as pa
        from pyarrow import compute

        # Arrow is ten times as fast on long numbers, and both parsers round correctly.
        cells = pa.scalar(text[1:-1], pa.large_string())
        if compute.match_substring_regex(cells, f"^{_USUAL}(?:;{_USUAL})*$").as_py():
            return np.asarray(compute.split_pattern(cells, ";").values.cast(pa.float64()))
    # The added cell exposes a last one such as 5kg, of which older versions of NumPy return the start.
    return np.fromstring(f"{text[1:]}0", sep=";")[:-1]


def gather_encoded(cells: Sequence[str], codes: NDArray[np.integer], *, is_plain: bool) -> GatheredColumn:
    """Gather a dictionary-encoded column as `gathered` would, but look at each distinct cell only once.

    Args:
        cells: the distinct cells, in the order of their first rows.
        codes: (rows,) indices into them.
        is_plain: whether plain numbers may be parsed at once.
    """
    seen = np.maximum.accumulate(np.maximum.reduceat(codes, np.arange(0, len(codes), CHUNK_ROWS)))
    ends = [0, *(last + 1 for last in np.unique(seen).tolist())]
    column = GatheredColumn(is_plain=is_plain)
    for start, end in pairwise(ends):
        if not column.is_plain:
            break
        # Until the mark is proven, it matters in which chunk of rows an unusual cell comes.
        if column.is_proven:
            column.add(cells[start:])
            break
        column.add(cells[start:end])
    if column.is_plain:
        column.numbers = [np.concatenate(column.numbers).take(codes)]
        column.encoded, column.chunks = EncodedChunks(column.chunks, codes), []
    elif not column.is_broken:
        column.dictionary, column.places = cells, _Places()
        column.codes = [codes.astype(np.int32)]
    return column


def gathered(
    records: Iterable[Row], columns: Sequence[int], *, is_plain: bool = True
) -> tuple[list[GatheredColumn], NDArray[np.int64]]:
    """Some columns of a table, and the row in which each record stands.

    Args:
        records: of equal length.
        columns: their places.
        is_plain: whether plain numbers may be parsed at once.
    """
    found = [GatheredColumn(is_plain=is_plain) for _ in columns]
    numbers: list[NDArray[np.int64]] = []
    records = iter(records)
    while chunk := list(islice(records, CHUNK_ROWS)):
        numbers.append(np.fromiter((number for number, _ in chunk), np.int64, len(chunk)))
        cells = list(zip(*(row for _, row in chunk), strict=True))
        for column, place in zip(found, columns, strict=True):
            column.add(cells[place])
    return found, np.concatenate(numbers) if numbers else np.empty(0, np.int64)
