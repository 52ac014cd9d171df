"""Stream the rows of CSV and other delimited text, from one file or from several parts."""

import io
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TextIO

from bflnode.fl.support.progress import Progress
from bflnode.fl.support.text_file import DecodingError, open_text
from bflnode.fl.tables.values.table import Ambiguity, Reading, Remarks, UnreadableTable, Vote

from .dialect import (
    HEAD_SIZE,
    NO_QUOTING,
    OFTEN_UNQUOTED,
    SEPARATORS,
    has_rival,
    rows_of,
    separator_of,
    stray_quote_lines,
)
from .limits import check_shape
from .source import Source

MIN_ARROW_BYTES = 2**20
"""A smaller file is read sooner than Arrow is imported."""

_JSON_START = re.compile(r'\s*(?:\[\s*)?\{\s*"')
_QUOTED_STARTS = re.compile(r'"[^\n]*\n"')


class DelimitedText:
    """Text files whose separator has been detected.

    Attributes:
        separator: the character between cells.
        has_quoting: whether double quotes enclose cells.
        may_have_row_names: False where an extra cell in each row more likely comes from a decimal comma.
    """

    def __init__(
        self, parts: Sequence[tuple[Source, Mapping[str, str]]], reading: Reading, remarks: Remarks, progress: Progress
    ) -> None:
        """Inspect the parts, each of which comes with its partition values."""
        self._parts, self._reading, self._progress = parts, reading, progress
        self._remarks, self._has_asked = remarks, False
        self._size_bytes = sum(source.size_bytes for source, _ in parts)
        self._lines = sum(source.count_lines() for source, _ in parts)
        beginning = ""
        for index in range(len(parts)):
            with self.open(index) as text:
                if beginning := text.read(HEAD_SIZE):
                    break
        if _JSON_START.match(beginning):
            raise UnreadableTable("is JSON, not a table: save it as .csv or .xlsx")
        self.separator = reading.separator or separator_of(beginning)
        # With a header, another separator would not give the schema's column names.
        if reading.names and not reading.separator and has_rival(beginning, self.separator, len(reading.names)):
            remarks.structure.votes.append(Vote("separator", self.separator, 0))
        self.may_have_row_names = self.separator != "," or _QUOTED_STARTS.match(beginning) is not None
        is_padded = f"{self.separator} " in beginning.partition("\n")[0] or re.search(
            f'{re.escape(self.separator)} +"', beginning
        )
        self._keep_spaces = reading.for_prediction and not is_padded
        self.has_quoting = reading.quoting != "none"
        if reading.quoting is None and self.separator in OFTEN_UNQUOTED and (strays := self._stray_quote_lines()):
            self.has_quoting = False
            remarks.structure.votes.append(Vote("quoting", "none", strays))
            remarks.notes.append(f"Read quotes as ordinary characters: {strays} lines have one that encloses no cell.")

    @property
    def suits_arrow(self) -> bool:
        """Whether this is one large file with a usual separator, and its rows need no notes for prediction."""
        is_one_file = len(self._parts) == 1 and not self._parts[0][1]
        is_large = self._size_bytes >= MIN_ARROW_BYTES
        return is_one_file and is_large and self.separator in SEPARATORS and not self._reading.for_prediction

    @contextmanager
    def open(self, index: int = 0) -> Iterator[TextIO]:
        """Open a part, with its line ends unchanged; raises `TextFileError` as `open_text` does."""
        source = self._parts[index][0]
        try:
            with open_text(source.open(), self._reading.encoding, newline="") as text:
                yield text
        except DecodingError as error:
            if self._parts[1:]:
                error.cause = f"has a part {source.path.name!r} that {error.cause}"
            raise

    def share_read(self, file: TextIO) -> float:
        """The position in a file from `open`, from 0 to 1."""
        return file.buffer.tell() / self._size_bytes

    def report_progress(self, share: float) -> None:
        """Report the share of the work that is done."""
        self._progress(int(share * self._size_bytes), self._size_bytes)

    def split_lines(self, lines: str) -> list[list[str]]:
        """Split some of the file's lines into cells; raises `UnreadableTable` as `rows` does."""
        text, rows = io.StringIO(lines, newline=""), []
        for row in rows_of(text, self.separator, keep_spaces=self._keep_spaces, has_quoting=self.has_quoting):
            check_shape(self._lines, len(row), self._reading.max_columns)
            rows.append(row)
        return rows

    def _stray_quote_lines(self) -> int:
        if len(self._parts) > 1:  # parts come from programs that quote properly
            return 0
        with self.open() as text:
            return stray_quote_lines(text, self.separator)

    def _ask_about_quotes(self, row: int, lines: int) -> None:
        """Two stray quotes join the rows between them. With commas, a text of several lines can look the same."""
        text = f"{row} has a quoted cell that spans {lines} lines which look like rows"
        remedy = f'{NO_QUOTING}; if it is one cell, write quoting = "double"'
        if self.separator in OFTEN_UNQUOTED:
            raise UnreadableTable(f"row {text}. {remedy}")
        if not self._has_asked:
            self._has_asked = True
            self._remarks.doubts.append(
                Ambiguity(None, f"Row {text}. Are its quotes stray? It is read as one row.", remedy)
            )

    def rows(self) -> Iterator[list[str]]:
        """Yield all rows from the start; parts share one header, and partition columns come first."""
        if len(self._parts) == 1 and not self._parts[0][1]:
            yield from self._part_rows(0, 0)
        else:
            yield from self._joined_rows()
        self._progress(self._size_bytes, self._size_bytes)

    def _joined_rows(self) -> Iterator[list[str]]:
        has_header = not self._reading.names if self._reading.header is None else self._reading.header > 0
        keys = list(dict.fromkeys(key for _, values in self._parts for key in values))
        header, done = None, 0
        for index, (source, values) in enumerate(self._parts):
            rows = self._part_rows(index, done)
            done += source.size_bytes
            if has_header and (first := next(filter(None, rows), None)) is not None:
                if header is None:
                    header, keys = first, [key for key in keys if key not in first]
                    yield keys + header
                elif first != header:
                    raise UnreadableTable(
                        f"has a part with a different header, {source.path.name!r}: export all parts with one header"
                    )
            partition = [values.get(key, "") for key in keys]
            yield from (partition + row if row else row for row in rows)

    def _part_rows(self, index: int, done_bytes: int) -> Iterator[list[str]]:
        width = 0
        with self.open(index) as text:
            rows = rows_of(
                text,
                self.separator,
                keep_spaces=self._keep_spaces,
                has_quoting=self.has_quoting,
                on_joined_rows=None if self._reading.quoting else self._ask_about_quotes,
            )
            for number, row in enumerate(rows):
                if len(row) > width:
                    width = len(row)
                    check_shape(self._lines, width, self._reading.max_columns)
                if number % 1000 == 0:
                    self._progress(done_bytes + text.buffer.tell(), self._size_bytes)
                yield row
