"""Single cells: what they say once spelling is set aside, and whether they are missing, numbers or words."""

import datetime
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any

from bflnode.fl.support.characters import fold_case, normalise

from .numerals import numeral

Cell = str | float | datetime.date
"""A text; in a workbook also a number or a date."""

SIGNS = frozenset(
    {*("", "?", "-", "--", "---", "–", "—", ".", "..", "*"), *("n/a", "n.a.", "nan", "null", "nil", "#n/a", "<na>")}
)
"""Spellings, in small letters, that mean "missing" everywhere."""

WORDS = frozenset(
    {
        *("na", "none", "missing", "unknown", "nd", "n.d."),
        *("k.a", "k.a.", "k._a.", "keine_angabe", "unbekannt", "fehlt", "fehlend"),
        *("inconnu", "manquant", "desconocido", "sconosciuto", "brak", "nieznany", "неизвестно", "нет_данных"),
    }
)
"""Words, in small letters and with underscores for spaces, that mean "missing" among numbers and dates, and may be a
value among others: NA is Namibia, and a risk can be none."""

_ERROR = re.compile(r"#(?:[A-ZÄÖÜ]+[!?]|[NA]/?[AVD]|ДЕЛ/0!|\w+/0!)|#+", re.IGNORECASE)
"""Errors of spreadsheets: #DIV/0!, #NV, and #### for a column that was too narrow."""

_TIDY_LINES = re.compile(r"[-\w/:\n]*", re.ASCII)

_BATCH_CELLS = 1024
"""Cells that are normalised together; an untidy one slows only its own batch."""


def plain(text: str) -> str:
    """A text with one form for each letter, minus sign and space."""
    return " ".join(normalise("NFKC", text).replace("\u2212", "-").replace("\0", "").split())


def as_text(cell: Cell) -> str:
    """A cell as a name or category."""
    if isinstance(cell, float) and cell.is_integer():
        return str(int(cell))
    # Programs with fixed widths leave zeros behind texts.
    return " ".join(normalise("NFC", str(cell)).replace("\0", "").split())


def match_key(cell: Cell) -> str:
    """Normalise a cell for comparison: letter case, Unicode forms and a final full stop are ignored."""
    return fold_case(plain(as_text(cell))).rstrip(".")


def tidy_batches(cells: Sequence[Cell]) -> Iterator[tuple[Sequence[Cell], list[str] | None]]:
    """Yield batches of cells, each with its `match_key`s if all cells are tidy, as most identifiers are; else None.

    A tidy cell is a text of ASCII letters, digits and `_-/:`. `as_text` leaves it unchanged, and it is missing if its
    key is in `SIGNS`.
    """
    for start in range(0, len(cells), _BATCH_CELLS):
        batch: Sequence[Any] = cells[start : start + _BATCH_CELLS]
        try:
            joined = "\n".join(batch)
        except TypeError:
            yield batch, None
            continue
        is_tidy = _TIDY_LINES.fullmatch(joined) and joined.count("\n") == len(batch) - 1
        yield batch, joined.lower().split("\n") if is_tidy else None


def match_keys(cells: Sequence[Cell]) -> Iterator[str]:
    """Return the `match_key` of each cell."""
    return chain.from_iterable(keys or map(match_key, batch) for batch, keys in tidy_batches(cells))


def is_missing(cell: Cell) -> bool:
    """Whether a cell says that there is no value."""
    if not isinstance(cell, str):
        return False
    text = plain(cell)
    return text.casefold() in SIGNS or _ERROR.fullmatch(text) is not None


def is_missing_word(text: str) -> bool:
    """Whether a plain text is one of `WORDS`."""
    return text.casefold().replace(" ", "_") in WORDS


def is_missing_category(text: str, stated: tuple[str, ...] | None = None, *, among_numbers: bool = False) -> bool:
    """Whether a plain text that is no known class or level marks a missing value.

    Args:
        text: as `plain` gives it.
        stated: the column's `missing` entry. It turns off R's NA, and all markers if it is empty.
        among_numbers: whether all classes or levels are numbers, so that `WORDS` cannot be values.
    """
    if among_numbers:
        return is_missing(text) or is_missing_word(text)
    return not text if stated == () else is_missing(text) or (text == "NA" and stated is None)


def is_number(cell: Cell) -> bool:
    """Whether a cell is a number, in whatever notation."""
    return isinstance(cell, int | float) or (isinstance(cell, str) and numeral(plain(cell)) is not None)


def is_word(cell: Cell) -> bool:
    """Whether a cell could be a name: a text with a letter that is no number, date or sign for missing values."""
    if not isinstance(cell, str) or is_missing(cell):
        return False
    text = plain(cell)
    return any(map(str.isalpha, text)) and numeral(text) is None and text.casefold() != "na"


def negative_signs(cells: Iterable[Cell]) -> frozenset[str]:
    """Return the dashes that mean "negative" rather than "missing", because the column also has +, 1+ or only "pos"."""
    texts = {cell.strip().casefold() for cell in cells if isinstance(cell, str)}
    is_unopposed = texts.isdisjoint(("neg", "negative", "negativ", "0"))
    has_plus = texts & {"+", "++", "+++", "(+)"} or (is_unopposed and texts & {"1+", "pos", "positive", "positiv"})
    return frozenset(("-", "--", "–") if has_plus else ())


def name_words(name: str) -> list[str]:
    """Split a column name into lower-case words, at punctuation, digits and camel case."""
    return re.findall(r"[^\W\d_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).casefold())
