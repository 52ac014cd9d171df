"""From text to rows of cells: which character separates them."""

import csv
import io
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TextIO

from .limits import MAX_LINE_BYTES
from .table import UnreadableTable

SEPARATORS = ("\t", ";", "|", ",")
"""Where two fit, the first one: commas stand inside of numbers too."""

SPACES = " "
"""As a separator: any number of them."""

HEAD_SIZE = 2**16
"""Characters from which the separator is told."""

MIN_REGULARITY = 0.25
"""A character that splits a smaller share of the rows, and not the first one, may be punctuation in a single column."""

_WORD = re.compile(r'"((?:[^"\\]|\\.|"")*+)"(?!\S)|(\S+)')
_QUOTED_NAMES = re.compile(r'"[^"\n]*"(?: "[^"\n]*")+\r?\n')
_STATED = re.compile(r"sep=(.)\r?\n?")


def rows_of(text: TextIO, separator: str | None, *, keep_spaces: bool = False) -> Iterator[list[str]]:
    """All rows, empty ones too, so that the number of a row is what a spreadsheet shows.

    Args:
        text: opened with `newline=""`.
        separator: given by a person.
        keep_spaces: whether spaces after a separator belong to the cell.

    Raises:
        UnreadableTable: a quote isn't closed.
    """
    head = text.read(HEAD_SIZE)
    text.seek(0)
    stated = _STATED.match(head)
    if stated:
        # Excel's own first line.
        text.readline()
        yield []
    separator = separator or (stated[1] if stated else separator_of(head))
    if separator == SPACES:
        yield from map(_words, text)
        return
    if len(separator) != 1:
        raise UnreadableTable(f"{separator!r} cannot separate cells: name one character")
    row = 1 + bool(stated)
    try:
        for cells in _parsed(text, separator, strict=True, keep_spaces=keep_spaces):
            row += 1
            yield cells
    except csv.Error as error:
        raise UnreadableTable(f"row {row} has an unclosed quote ({error}): remove or double it") from None


def separator_of(head: str) -> str:
    """The separator that gives most rows the same number of cells."""
    whole = head[: head.rfind("\n") + 1] or head

    def regularity(separator: str) -> float:
        widths = Counter(len(cells) for cells in _parsed(io.StringIO(whole, newline=""), separator) if any(cells))
        return max((count for width, count in widths.items() if width > 1), default=0) / max(1, widths.total())

    if _QUOTED_NAMES.match(whole):  # the default of R's write.table
        return SPACES
    best = max(SEPARATORS, key=regularity)
    if 0 < regularity(best) < MIN_REGULARITY and not regularity(",") and _is_occasional(best, whole):
        return ","
    return SPACES if not regularity(best) and _has_columns_of_words(whole) else best


def has_rival(head: str, separator: str, width: int) -> bool:
    """Whether another separator also splits a quarter of the rows or more into `width` cells."""
    for other in SEPARATORS:
        widths = [len(cells) for cells in _parsed(io.StringIO(head, newline=""), other) if any(cells)]
        if other != separator and 4 * widths.count(width) >= len(widths):
            return True
    return False


def _parsed(
    lines: Iterable[str], separator: str, *, strict: bool = False, keep_spaces: bool = False
) -> Iterator[list[str]]:
    # The csv module only has a process-wide limit, and its default is too low for documents.
    csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE_BYTES))
    return csv.reader(lines, delimiter=separator, skipinitialspace=separator != "\t" and not keep_spaces, strict=strict)


def _is_occasional(separator: str, text: str) -> bool:
    """Whether the lines with this character are scattered, unlike those of a table below a long preamble."""
    lines = [separator in line for line in text.splitlines() if line]
    return not lines[0] and (sum(lines) == 1 or not all(lines[lines.index(True) :][:2]))


def _words(line: str) -> list[str]:
    """Split at white space outside quotes."""
    if '"' not in line:
        return line.split()
    return [bare or re.sub(r'["\\]"', '"', quoted) for quoted, bare in _WORD.findall(line)]


def _has_columns_of_words(text: str) -> bool:
    """Whether spaces make columns: all lines have as many words, and numbers stand below one another."""
    lines = [line.split() for line in text.splitlines() if line.strip()]
    if len(lines) < 3 or len({len(line) for line in lines}) > 1 or len(lines[0]) < 2:
        return False
    return any(all(cell[:1].isdigit() for cell in column[1:]) for column in zip(*lines, strict=True))
