"""A table of a result, which renders as text, HTML and CSV."""

import csv
import io
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from html import escape
from typing import Any

from bflnode.fl.support.spreadsheet import inert_row

from .formatting import printable

Record = Mapping[str, Any]
"""A row at full precision. Its values are text, numbers, booleans or None."""


@dataclass(frozen=True, slots=True)
class ResultTable:
    """Rounded cells for reading, and the same figures at full precision for further computation.

    Attributes:
        name: the kind of table, such as "estimates"; it ends the name of the CSV file.
        records: the unrounded figures, which `pandas.DataFrame` accepts; empty if the cells lose nothing.
        notes: lines to show under the table.
        hidden: the headings of columns that the text and the HTML leave out, because a note summarises them.
        details: the notes that the text leaves out, because `summary` stands for them.
    """

    title: str
    headings: list[str]
    rows: list[list[str]]
    name: str = ""
    records: Sequence[Record] = ()
    notes: Sequence[str] = ()
    hidden: Sequence[str] = ()
    details: Sequence[str] = ()
    summary: str = ""

    def with_cautions(self, cautions: Sequence[str]) -> "ResultTable":
        """With cautions under the cells and in each record. A matrix has no records, and must stay square."""
        if not cautions or not self.records:
            return self
        records = [{**record, "warning": " ".join(cautions)} for record in self.records]
        return replace(self, records=records, notes=[*self.notes, *cautions])

    def to_text(self) -> str:
        """The title, the cells in aligned columns, and the notes."""
        from rich.cells import cell_len

        rows = [[printable(cell) for cell in row] for row in self._shown_rows()]
        widths = [max(map(cell_len, column)) for column in zip(*rows, strict=True)]
        rows.insert(1, ["-" * width for width in widths])
        padded = (
            [cell + " " * (width - cell_len(cell)) for cell, width in zip(row, widths, strict=True)] for row in rows
        )
        lines = ("  ".join(row).rstrip() for row in padded)
        notes = [*filter(None, [self.summary]), *(note for note in self.notes if note not in self.details)]
        return "\n".join([printable(self.title), *lines, *map(printable, notes)])

    def to_html(self) -> str:
        """A `table` element, in which all text is escaped."""

        def line(tag: str, cells: Sequence[str]) -> str:
            return f"<tr>{''.join(f'<{tag}>{escape(cell)}</{tag}>' for cell in cells)}</tr>\n"

        headings, *rows = self._shown_rows()
        body = "".join(line("td", row) for row in rows)
        notes = "".join(f'<tr><td colspan="{len(headings)}">{escape(note)}</td></tr>\n' for note in self.notes)
        return (
            f"<table>\n<caption>{escape(self.title)}</caption>\n<thead>{line('th', headings)}</thead>\n"
            f"<tbody>\n{body}</tbody>{notes and f'<tfoot>{notes}</tfoot>'}</table>"
        )

    def to_csv(self, *, formatted: bool = False) -> str:
        """The records, or with `formatted` the cells and notes. Text that resembles a formula gets an apostrophe."""
        rows: list[Sequence[object]]
        if formatted or not self.records:
            rows = [self.headings, *self.rows, *([note, *[""] * (len(self.headings) - 1)] for note in self.notes)]
        else:
            keys = list(dict.fromkeys(key for record in self.records for key in record))
            rows = [keys, *([record.get(key) for key in keys] for record in self.records)]
        text = io.StringIO()
        csv.writer(text).writerows(map(inert_row, rows))
        return text.getvalue()

    def _shown_rows(self) -> list[list[str]]:
        """The headings and the rows, without the hidden columns."""
        hidden = {index for index, heading in enumerate(self.headings) if heading in self.hidden}
        return [[cell for index, cell in enumerate(row) if index not in hidden] for row in (self.headings, *self.rows)]

    def __str__(self) -> str:
        return self.to_text()

    def _repr_html_(self) -> str:
        return self.to_html()


def plain_table(heading: str, name: str, records: Iterable[Record]) -> ResultTable:
    """A table whose cells are its records' values."""
    records = list(records)
    keys = list(dict.fromkeys(key for record in records for key in record))
    values = ([record.get(key) for key in keys] for record in records)
    rows = [
        ["" if one is None else f"{one:.6g}" if isinstance(one, float) else str(one) for one in row] for row in values
    ]
    return ResultTable(heading, keys, rows, name, records)


def flat_record(figures: Mapping[str, Any]) -> dict[str, Any]:
    """The single values of a part of `Findings`. A noise interval adds `KEY_noise_low` and `KEY_noise_high`."""
    record = {}
    for key, value in figures.items():
        if not isinstance(value, list | dict):
            record[key] = value
            if interval := figures.get("intervals", {}).get(key):
                record[f"{key}_noise_low"], record[f"{key}_noise_high"] = interval
    return record
