"""From text to rows of cells: which character separates them."""

import csv
import io
import re
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TextIO

from bflnode.fl.tables.values.table import UnreadableTable

from .limits import MAX_LINE_BYTES

SEPARATORS = ("\t", ";", "|", ",")
"""Where two fit, the first one: commas stand inside of numbers too."""

SPACES = " "
"""As a separator: any number of them."""

HEAD_SIZE = 2**16
"""Characters from which the separator is told."""

MIN_REGULARITY = 0.25
"""A character that splits a smaller share of the rows, and not the first one, may be punctuation in a single column."""

OFTEN_UNQUOTED = ("\t", "|")
"""Separators that texts rarely contain, so that many programs write such files without quoting."""

NO_QUOTING = 'If quotes are ordinary characters in this file, write quoting = "none" in the column mapping file'

_WORD = re.compile(r'"((?:[^"\\]|\\.|"")*+)"(?!\S)|(\S+)')
_QUOTED_NAMES = re.compile(r'"[^"\n]*"(?: "[^"\n]*")+\r?\n')
_STATED = re.compile(r"sep=(.)\r?\n?")


def rows_of(
    text: TextIO,
    separator: str | None,
    *,
    keep_spaces: bool = False,
    has_quoting: bool = True,
    on_joined_rows: Callable[[int, int], None] | None = None,
) -> Iterator[list[str]]:
    """All rows, empty ones too, so that the number of a row is what a spreadsheet shows.

    Args:
        text: opened with `newline=""`.
        separator: given by a person.
        keep_spaces: whether spaces after a separator belong to the cell.
        has_quoting: whether double quotes enclose cells.
        on_joined_rows: gets the number of each row whose quotes enclose lines that look like rows, and their count.
            It is called after the last row, unless most rows of several lines do not look so: the file then has
            multi-line texts, of which some have the right number of separators by chance.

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
        yield from map(_words if has_quoting else str.split, text)
        return
    if len(separator) != 1:
        raise UnreadableTable(f"{separator!r} cannot separate cells: name one character")
    row, line, widths = 1 + bool(stated), 0, set[int]()
    joined, multi_line = list[tuple[int, int]](), 0
    reader = _parsed(text, separator, strict=True, keep_spaces=keep_spaces, has_quoting=has_quoting)
    try:
        for cells in reader:
            if on_joined_rows and reader.line_num > line + 1:
                multi_line += 1
                if count := _joined_rows(cells, separator, widths):
                    joined.append((row, count))
            row, line = row + 1, reader.line_num
            widths.add(len(cells))
            yield cells
    except csv.Error as error:
        raise UnreadableTable(f"row {row} has an unclosed quote ({error}): remove or double it. {NO_QUOTING}") from None
    if on_joined_rows and 2 * len(joined) >= multi_line:
        for row, count in joined:
            on_joined_rows(row, count)


def stray_quote_lines(text: TextIO, separator: str) -> int:
    """Count the lines that are invalid CSV, if the file is a table only without quoting; otherwise return 0.

    Such a file is invalid as a whole, all its lines have the same number of separators, and its first has no quote.
    """
    first = next(filter(str.strip, text), "")
    width, strays = first.count(separator), 0
    if '"' in first or not width:
        return 0
    for line in text:
        if line.count(separator) != width and line.strip():
            return 0
        strays += '"' in line and not _is_valid([line], separator)
    text.seek(0)
    return strays if strays and not _is_valid(text, separator) else 0


def _is_valid(lines: Iterable[str], separator: str) -> bool:
    try:
        deque(_parsed(lines, separator, strict=True), maxlen=0)
    except csv.Error:
        return False
    return True


def _joined_rows(cells: list[str], separator: str, widths: set[int]) -> int:
    """The number of a record's lines, if most are as wide as an earlier row and so may be rows themselves; else 0."""
    lines = [line for line in re.split("[\r\n]", separator.join(cells)) if line.strip()]
    found = (line.count(separator) + 1 for line in lines)
    rows = sum(width > 1 and width in widths for width in found)
    return len(lines) if rows > 1 and 2 * rows > len(lines) else 0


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
    lines: Iterable[str], separator: str, *, strict: bool = False, keep_spaces: bool = False, has_quoting: bool = True
) -> Any:
    # The csv module only has a process-wide limit, and its default is too low for documents.
    csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE_BYTES))
    return csv.reader(
        lines,
        delimiter=separator,
        skipinitialspace=separator != "\t" and not keep_spaces,
        strict=strict,
        quoting=csv.QUOTE_MINIMAL if has_quoting else csv.QUOTE_NONE,
    )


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
