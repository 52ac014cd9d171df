"""Split a large, regular text file into dictionary-encoded columns with Arrow.

The first and last lines, where titles, headers and footers stand, go through the row reader. Arrow splits the body
between them, and interprets no cell. A file is regular if each line of its body is one record, all have the same
number of cells, and Arrow and the `csv` module agree on its quotes. Other files are left to the row reader, which also
reports all errors.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import chain, islice, repeat
from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray
from pyarrow import compute, csv

from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.table import Reading, Remarks, UnreadableTable

from .delimited import DelimitedText
from .gathering import GatheredColumn, gather_encoded
from .headers import LEADING_CELLS, LaterHeaders, is_underline
from .layout import HEAD_ROWS, Layout, laid_out
from .limits import MAX_LINE_BYTES
from .records import FOOT_ROWS, USUAL_SHORT, Row, summary_word

HEAD_LINES = HEAD_ROWS + 100
"""Lines before the body: the rows that decide the layout, and room for blank lines."""

TAIL_LINES = FOOT_ROWS + 100
"""Lines after the body: the rows that are searched for a footer, and room for blank lines and the footer itself."""

BLOCK_SIZE = 2**20
"""Characters that are split together: few enough for a processor's cache."""

MIN_BLOCK_CELL_SIZE = 2**11
"""Characters per column in a block of a wide table, so that the cost of each Arrow array stays small."""


class _IrregularError(Exception):
    """The file needs the row reader."""


@dataclass(frozen=True, slots=True)
class RegularText:
    """The records of a regular file.

    Attributes:
        layout: the columns' names.
        columns: for each, an Arrow array of its distinct cells in the order of their first rows, and each row's index.
        numbers: (records,) the row numbers that a spreadsheet shows.
    """

    layout: Layout
    columns: Sequence[tuple[Any, NDArray[np.integer]]]
    numbers: NDArray[np.int64]

    def gathered(self, places: Sequence[int], *, is_plain: bool) -> list[GatheredColumn]:
        """Return the columns that `gathering.gathered` would make of the records."""
        chosen = (self.columns[place] for place in places)
        return [gather_encoded(_strings(cells), codes, is_plain=is_plain) for cells, codes in chosen]


def split_regular(text: DelimitedText, reading: Reading, remarks: Remarks) -> RegularText | None:
    """Split a file for which `DelimitedText.suits_arrow` holds; None, and no remarks, if it is irregular."""
    try:
        return _split(text, reading, remarks)
    except (_IrregularError, UnreadableTable, pa.ArrowInvalid, pa.ArrowCapacityError):
        return None
    finally:
        pa.default_memory_pool().release_unused()


def _require(is_regular: bool) -> None:
    if not is_regular:
        raise _IrregularError


def _split(text: DelimitedText, reading: Reading, remarks: Remarks) -> RegularText:
    head, body, tail = _sections(text)
    body_rows, found = len(body[0]), Remarks()
    rows = chain(head, repeat(list[str](), body_rows), tail)  # blank lines keep the tail's row numbers
    layout, lazy_records = laid_out(rows, reading, found, may_have_row_names=text.may_have_row_names)
    records = list(lazy_records)
    before = [record for record in records if record[0] <= len(head)]
    after = records[len(before) :]

    # Otherwise the body would have a say in the search for a footer, or in the remark on short rows.
    _require(len(after) >= FOOT_ROWS)
    _require(sum(0 < len(row) < layout.width for row in head + tail) <= USUAL_SHORT * len(records))
    _require(len(body) >= layout.width and all(extra.unique().to_pylist() == [""] for extra in body[layout.width :]))
    _require_records(body, above=head[: records[0][0] - 1])
    _require_no_header(body, layout.header)

    columns = []
    for place in range(layout.width):
        columns.append(_encoded([_column(before, place), *body[place].chunks, _column(after, place)]))
        body[place] = None
        text.report_progress((1 + len(columns) / layout.width) / 2)
    outer_numbers = np.array([number for number, _ in records], np.int64)
    numbers = np.insert(outer_numbers, len(before), len(head) + 1 + np.arange(body_rows))

    remarks.notes.extend(found.notes)
    remarks.doubts.extend(found.doubts)
    remarks.structure.skipped += found.structure.skipped
    for index, row in found.structure.summaries.items():
        remarks.structure.summaries[index if index < len(before) else index + body_rows] = row
    return RegularText(layout, columns, numbers)


def _sections(text: DelimitedText) -> tuple[list[list[str]], list[Any], list[list[str]]]:
    """The rows of the head, the columns of the body, and the rows of the tail."""
    with text.open() as file:
        beginning = "".join(islice(file, HEAD_LINES))
        head = _single_line_rows(text, beginning)
        filled = [row for row in head if any(row)]
        _require(len(filled) >= HEAD_ROWS and beginning.endswith("\n"))
        width = len(filled[-1])
        blocks, rest = [], b""
        while more := file.read(max(BLOCK_SIZE, MIN_BLOCK_CELL_SIZE * width)):
            data = rest + more.encode()
            end = _tail_start(data)
            rest = data[end:]
            _require(len(rest) <= MAX_LINE_BYTES)
            if end:
                blocks.append(_split_block(data[:end], width, text))
            text.report_progress(text.share_read(file) / 2)
    _require(bool(blocks))
    tail = _single_line_rows(text, "\n" + rest.decode())[1:]  # only a file's first line can state its separator
    return head, pa.concat_tables(blocks).columns, tail


def _single_line_rows(text: DelimitedText, lines: str) -> list[list[str]]:
    rows = text.split_lines(lines)
    _require(len(rows) == len(lines.encode().splitlines()))
    return rows


def _tail_start(data: bytes) -> int:
    end = len(data)
    for _ in range(TAIL_LINES + 1):
        end = data.rfind(b"\n", 0, max(end, 0))
    return end + 1


def _split_block(data: bytes, width: int, text: DelimitedText) -> Any:
    # Arrow drops a byte order mark, and its search for separators may stop at a zero.
    _require(b"\0" not in data and not data.startswith("\ufeff".encode()))
    has_quotes = text.has_quoting and b'"' in data
    _require(not has_quotes or _matches(data, _quoted_lines_pattern(text.separator)))
    names = list(map(str, range(width)))
    table = csv.read_csv(
        pa.BufferReader(data),
        csv.ReadOptions(column_names=names, use_threads=False, block_size=len(data) + 1),
        csv.ParseOptions(delimiter=text.separator, quote_char='"' if has_quotes else False, ignore_empty_lines=False),
        csv.ConvertOptions(column_types=dict.fromkeys(names, pa.string()), check_utf8=False, null_values=[]),
    )
    if has_quotes or text.separator == "\t" or b" " not in data or not _matches(data, f"(^|[{text.separator}\r\n]) "):
        return table
    return pa.table([compute.ascii_ltrim(column, " ") for column in table.columns], names)


def _quoted_lines_pattern(separator: str) -> str:
    """Lines whose quoted cells end at a separator and span no lines, and whose other cells start with no space."""
    ends = f"{separator}\r\n"
    quoted = '"(?:[^"\r\n]|"")*"'
    bare = f'[^ "{ends}][^{ends}]*'
    return f"^(?:(?:{quoted}|{bare})?[{ends}])*$"


def _matches(data: bytes, pattern: str) -> bool:
    return bool(compute.match_substring_regex(pa.scalar(data), pattern).as_py())


def _require_records(body: Sequence[Any], above: Sequence[Sequence[Cell]]) -> None:
    """Reject a body with a row that may be empty, a total, or a repetition of a row above the records."""
    headings = pa.array([next(filter(None, row)) for row in above if any(row)], pa.string())
    for cells in _first_filled_cells(body):
        _require(not compute.any(compute.is_in(cells, headings)).as_py())
        words = cells.filter(compute.invert(compute.match_substring_regex(cells, "[0-9]"))).unique()
        _require(not any(summary_word([word]) for word in _strings(words)))


def _require_no_header(body: Sequence[Any], header: Sequence[Cell]) -> None:
    """Reject a body with a later header, or with the underline of one that ends the head."""
    _require(not is_underline([column[0].as_py() for column in body]))
    later = LaterHeaders(header)
    spellings = pa.array(list(later.spellings), pa.string())
    has_name = reduce(compute.or_, (compute.is_in(column, spellings) for column in body[:LEADING_CELLS]))
    if not compute.any(has_name).as_py():
        return
    # Values may be spelled like their column, as "smoker" is.
    names = reduce(compute.add, (compute.is_in(column, spellings).cast(pa.int32()) for column in body))
    is_suspect = compute.and_(has_name, compute.greater_equal(names, later.min_names))
    for batch in pa.table(body, list(map(str, range(len(body))))).filter(is_suspect).to_batches():
        rows = zip(*map(_strings, batch.columns), strict=True)
        _require(
            not any(later.is_repeated(row) or later.is_reordered(row) for row in filter(later.may_be_header, rows))
        )


def _first_filled_cells(body: Sequence[Any]) -> Iterator[Any]:
    """For each column, its cells in the rows that are empty so far."""
    is_empty = None
    for column in body:
        yield column if is_empty is None else column.filter(is_empty)
        is_blank = compute.equal(column, "")
        is_empty = is_blank if is_empty is None else compute.and_(is_empty, is_blank)
        if not compute.any(is_empty).as_py():
            return
    raise _IrregularError


def _column(records: Sequence[Row], place: int) -> Any:
    return pa.array([cells[place] for _, cells in records], pa.string())


def _encoded(chunks: Sequence[Any]) -> tuple[Any, NDArray[np.integer]]:
    encoded = pa.chunked_array(chunks).dictionary_encode().chunks  # all with the same dictionary
    cells = encoded[-1].dictionary
    codes = [chunk.indices.to_numpy() for chunk in encoded]
    return cells, np.concatenate(codes, dtype=np.min_scalar_type(len(cells)), casting="unsafe")


def _strings(cells: Any) -> list[str]:
    return list(cells.to_numpy(zero_copy_only=False).tolist())
