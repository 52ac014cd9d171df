"""One small table, and how people save it: with other separators, encodings and dates, and more around it."""

import csv
import datetime
import io
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bflnode.fl.tables.values.table import Table

DAY = datetime.date(2023, 1, 30)
RECORDS = [
    (f"P{i}", 30 + i * 7 % 50, 17.5 + i, None if i % 5 == 3 else 1200.25 * (i + 1), "weiß" if i % 2 else "grün", i * 40)
    for i in range(12)
]
NAMES = ("patient", "age", "größe", "cost", "farbe", "day")


def expected() -> list[list[object]]:
    """The columns, as `values_of` gives them."""
    columns = [list(column) for column in zip(*RECORDS, strict=True)]
    columns[-1] = [(DAY - datetime.date(1970, 1, 1)).days + days for days in columns[-1]]
    return columns


def values_of(table: Table) -> list[list[object]]:
    """All columns with None for what is missing."""
    return [
        [None if isinstance(value, float) and math.isnan(value) else value for value in found.tolist()]
        for column in table.columns
        if (found := column.numbers if column.numbers is not None else column.texts) is not None
    ]


@dataclass(frozen=True)
class Style:
    """How a program writes cells."""

    separator: str = ","
    decimal: str = "."
    thousands: str = ""
    date: str = "%Y-%m-%d"
    missing: str = ""

    def cell(self, value: object) -> str:
        """A value as a text."""
        if value is None:
            return self.missing
        if isinstance(value, float):
            text = f"{value:,.2f}".replace(",", "\0").replace(".", self.decimal)
            return text.replace("\0", self.thousands)
        return str(value)

    def rows(self) -> list[list[str]]:
        """The whole table, names first."""
        records = [
            [*map(self.cell, record[:-1]), (DAY + datetime.timedelta(record[-1])).strftime(self.date)]
            for record in RECORDS
        ]
        return [list(NAMES), *records]


STYLES = {
    "clean": Style(),
    "german": Style(";", ",", ".", "%d.%m.%Y", "k.A."),
    "french": Style(";", ",", "\u202f", "%d/%m/%Y"),
    "american": Style(",", ".", ",", "%m/%d/%Y", "N/A"),
    "swiss": Style("\t", ".", "'", "%d.%m.%Y", "-"),
    "R": Style("\t", ".", "", "%Y-%m-%d", "NA"),
    "database": Style("|", ".", "", "%Y-%m-%d 00:00:00", "NULL"),
    "named months": Style(",", ".", "", "%d %b %Y", "?"),
}

ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "cp1252")


def _middle(rows: list[list[str]], *more: list[str]) -> list[list[str]]:
    return [*rows[:5], *more, *rows[5:]]


EMPTY = [""] * len(NAMES)
ARRANGEMENTS: dict[str, Callable[[list[list[str]]], Sequence[Sequence[str]]]] = {
    "as it is": lambda rows: rows,
    "title above": lambda rows: [["Patients of ward 3"], ["As of 2024-02-01"], [], *rows],
    "title above, as wide": lambda rows: [["Patients", *EMPTY[1:]], EMPTY, *rows],
    "groups above": lambda rows: [["Person", "", "Measures", *EMPTY[3:]], *rows],
    "units below the names": lambda rows: [rows[0], ["", "years", "cm", "EUR", "", ""], *rows[1:]],
    "empty rows": lambda rows: [row for pair in rows for row in (pair, EMPTY)],
    "names again": lambda rows: _middle(rows, rows[0]),
    "total below": lambda rows: [*rows, ["Total", "700", "99", "1", "", ""]],
    "remark below": lambda rows: [*rows, [], ["Source: our own records"]],
    "legend below": lambda rows: [*rows, [], ["weiß", "white"], ["grün", "green"]],
    "empty columns": lambda rows: [[*row, "", ""] for row in rows],
    "spaces around": lambda rows: [[f" {cell} " for cell in row] for row in rows],
    "line break in a name": lambda rows: [["patient", "age", "grö\u00dfe", "cost", " farbe\n", "day"], *rows[1:]],
}


def saved(rows: Sequence[Sequence[str]], separator: str = ",", line_end: str = "\r\n", quoting: int = 0) -> str:
    """Rows as a text file."""
    file = io.StringIO()
    csv.writer(file, delimiter=separator, lineterminator=line_end, quoting=quoting).writerows(rows)
    return file.getvalue()
