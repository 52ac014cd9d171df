"""The values of a site's categorical column that the schema does not list, for findings and for questions."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Self

from bflnode.fl.data.samples import printable
from bflnode.fl.tables.schemas.columns import CategoryColumn, comparable
from bflnode.fl.tables.schemas.findings import SHOWN_VALUES, mapping_line, share_text
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import OTHER, translated
from bflnode.fl.tables.schemas.unlisted import unanswered
from bflnode.fl.tables.values.table import Table

from .losses import unread_counts

MAX_OTHER_LINES = 5000
"""Mapping lines that one answer adds, for the most frequent values. They stay well within a mapping's size limit."""

MAX_LISTED_CHARACTERS = 100
"""The maximum length of a list of values or levels in a message, without its first item."""


@dataclass(frozen=True, slots=True)
class OtherValues:
    """The row counts of a column's `unlisted` values and `unread` cells, in a table with `rows` rows."""

    column: CategoryColumn
    unlisted: Mapping[str, int]
    unread: Mapping[str, int]
    rows: int

    @classmethod
    def find(cls, table: Table, schema: Schema, mapping: ColumnMapping, name: str) -> Self:
        """Collect the values of a categorical column that the table has."""
        column = next(one for one in schema.columns if one.name == name)
        found = translated(table, column, mapping)
        assert isinstance(column, CategoryColumn)
        assert found.own is not None
        return cls(column, unanswered(found, mapping), unread_counts(table, found.own, mapping), table.rows)

    @property
    def values(self) -> list[str]:
        """The most frequent come first."""
        counts = {**self.unlisted, **self.unread}
        return sorted(counts, key=lambda value: -counts[value])

    @property
    def has_other(self) -> bool:
        """Whether the column has the level `other`."""
        return OTHER in map(comparable, self.column.levels)

    @property
    def fate(self) -> str:
        """How unlisted values count with this schema."""
        return f'"{OTHER}"' if self.has_other else "missing"

    def lines(self) -> tuple[str, ...]:
        """The mapping lines that count unlisted values as `other`, and unreadable ones as missing."""
        name, values = self.column.name, self.values[:MAX_OTHER_LINES]
        return tuple(mapping_line("value", name, "" if value in self.unread else OTHER, value) for value in values)

    def partial_text(self) -> str:
        """Describe a column in which other values do match."""
        count, share = len(self.values), share_text(sum({**self.unlisted, **self.unread}.values()) / self.rows)
        return (
            f"has {count} value{'s' * (count > 1)} that the schema does not list, in {share} of the rows: "
            f"{self._both_sides()}"
        )

    def unmatched_text(self) -> str:
        """Describe a column in which no value matches."""
        return f"has only values that the schema does not list: {self._both_sides()}"

    def _both_sides(self) -> str:
        own = listed([repr(printable(value)) for value in self.values])
        lack = "" if self.has_other else f', and no level "{OTHER}"'
        return f"{own}. The schema has {listed(self.column.levels)}{lack}."


def listed(texts: Sequence[str]) -> str:
    """The first values or levels, for a message."""
    shown = list(texts[:SHOWN_VALUES])
    while len(", ".join(shown[1:])) > MAX_LISTED_CHARACTERS:
        shown.pop()
    return ", ".join(shown) + ", …" * (len(texts) > len(shown))
