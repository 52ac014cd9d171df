"""The cells of a column as the file has them, before any type is inferred from other rows."""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from .cells import Cell

_SIMPLE_CHUNK = re.compile(r"(?:(?:-?[0-9]++(?:[.,][0-9]++)?+(?:e[-+][0-9]{1,2})?+|NaN|NA|NULL|\?|);)*+")

_CHUNK_ROWS = 500

Distinct = tuple[Sequence[Cell], NDArray[np.integer]]
"""The distinct cells of a column, and each row's index into them."""


class FormattedNumber(float):
    """A workbook's number with the text that its format displays, such as `40%` or `00123`."""

    __slots__ = ("text",)
    text: str


def cell_text(cell: Cell) -> str:
    """Return a text cell unchanged, a number in its shortest exact form, and a date in ISO 8601."""
    if isinstance(cell, FormattedNumber):
        return cell.text
    return str(cell).removesuffix(".0") if isinstance(cell, float) else str(cell)


@dataclass(frozen=True, slots=True)
class IndexedCells:
    """Arbitrary cells, dictionary-encoded."""

    values: Sequence[Cell]
    codes: NDArray[np.integer]

    def distinct(self) -> Distinct:
        """Return the distinct cells and each row's index."""
        return self.values, self.codes


@dataclass(frozen=True, slots=True)
class NumericCells:
    """Cells that the file format itself declares as numbers; NaN is an empty cell."""

    numbers: NDArray[np.float64]

    def distinct(self) -> Distinct:
        """Return the distinct cells and each row's index."""
        values, codes = np.unique(self.numbers, return_inverse=True)
        return ["" if math.isnan(value) else value for value in values.tolist()], codes


@dataclass(frozen=True, slots=True, eq=False)
class EncodedChunks(Sequence[str]):
    """`PackedCells.chunks` of a dictionary-encoded column, which are only joined on demand.

    Attributes:
        dictionary: chunks of the distinct cells, in the order of their first rows.
        codes: (rows,) indices into those cells.
    """

    dictionary: Sequence[str]
    codes: NDArray[np.integer]

    def __len__(self) -> int:
        return math.ceil(len(self.codes) / _CHUNK_ROWS)

    def __getitem__(self, index: Any) -> Any:
        return list(self)[index]

    def __iter__(self) -> Iterator[str]:
        cells, unread = list[str](), iter(self.dictionary)
        for start in range(0, len(self.codes), _CHUNK_ROWS):
            codes = self.codes[start : start + _CHUNK_ROWS]
            while len(cells) <= codes.max():
                cells += next(unread).split(";")
            yield ";".join(map(cells.__getitem__, codes.tolist()))


@dataclass(frozen=True, slots=True)
class PackedCells:
    """The text of numbers that were parsed in bulk.

    Attributes:
        chunks: consecutive cells, joined by semicolons.
        mark: the only decimal mark among the cells; empty if there is none.
    """

    chunks: Sequence[str]
    mark: str

    def __iter__(self) -> Iterator[str]:
        for chunk in self.chunks:
            yield from chunk.split(";")

    def is_simple(self) -> bool:
        """Whether every cell has a notation on which the bulk parser and the cell parser agree."""
        return self.all_match(_SIMPLE_CHUNK)

    def all_match(self, pattern: re.Pattern[str]) -> bool:
        """Whether all cells match a pattern for any number of cells that each end in a semicolon."""
        chunks = self.chunks.dictionary if isinstance(self.chunks, EncodedChunks) else self.chunks
        return all(pattern.fullmatch(f"{chunk};") for chunk in chunks)

    def distinct(self) -> Distinct:
        """Return the distinct cells and each row's index."""
        if isinstance(self.chunks, EncodedChunks):
            return ";".join(self.chunks.dictionary).split(";"), self.chunks.codes.astype(np.int32)
        indices: dict[str, int] = {}
        codes = np.fromiter((indices.setdefault(cell, len(indices)) for cell in self), np.int32)
        return list(indices), codes


RawCells = IndexedCells | NumericCells | PackedCells
