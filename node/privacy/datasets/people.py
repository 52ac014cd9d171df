"""Whether two datasets of a home hold the same people, by identifiers, raw records, table rows or their folder.

Stored datasets are compared by their own content, so it does not matter which release or command stored them.
`owner.inheritance` draws the consequences.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from enum import Enum, auto
from functools import cached_property
from pathlib import Path

from bflnode.fl.data.overlap import shared_records
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.linkage.former_people import Former
from bflnode.fl.linkage.people import People
from bflnode.fl.linkage.row_matching import is_renumbered
from bflnode.fl.linkage.table_matching import Tokens, linked_rows
from bflnode.fl.tables.loading import UNKNOWN, TableOptions
from bflnode.fl.tables.mapping_file import known_columns, load_mapping
from bflnode.fl.tables.readers.reading import SharedRead
from bflnode.fl.tables.schemas.mapping import mapping_beside
from bflnode.fl.tables.schemas.stored_mapping import StoredMapping
from bflnode.fl.tables.schemas.translation import without_left_out
from bflnode.fl.tables.values.table import Table, name_key
from bflnode.node.ingest.datasets import TABLE, summary

from .store import DatasetStore


class Match(Enum):
    """The result of comparing a dataset with another."""

    SAME = auto()
    """They share people."""
    FORMER = auto()
    """They shared people before the other was replaced or removed."""
    DIFFERENT = auto()
    """Both have the same kind of identifier, and share neither identifiers nor records."""
    UNKNOWN = auto()


class Holder:
    """A dataset name of the home, with the people that it holds and has held. Files are read when first needed."""

    def __init__(self, store: DatasetStore, name: str) -> None:
        self._store = store
        self.name = name

    @cached_property
    def people(self) -> People:
        """The present content; no evidence if it is removed or damaged."""
        path = self._store.path(self.name)
        try:
            folder = summary(path).folder
            return People(path=folder) if folder else People(self._store.load(self.name))
        except DatasetError:
            return People()

    @cached_property
    def former(self) -> tuple[Former, ...]:
        """The earlier contents; no evidence if their files are damaged."""
        try:
            return self._store.former(self.name)
        except DatasetError:
            return ()

    @property
    def unit(self) -> str:
        """The column that identifies a person; empty if there is none."""
        stored = "" if self.people.shard is None else self.people.shard.unit
        return stored or self._store.policy(self.name).unit or next((one.unit for one in self.former if one.unit), "")

    def has_identifiers_of(self, new: People) -> bool:
        """Whether a file has this dataset's identifier column, with some of the same identifiers."""
        return self._has_held(new.column_identifiers(self.unit))

    def identifies(self, new: People) -> bool:
        """Whether all these records have this dataset's kind of identifier, which then tells who is among them."""
        return self._has_held(new.complete_identifiers(self.unit)) and not is_renumbered(self.people, new)

    def shares_identifiers(self, new: People) -> bool:
        """Whether another dataset declares this one's kind of identifier, and has some of the same persons by it."""
        return self._has_held(new.units) and not is_renumbered(self.people, new)

    def has_likely_identifiers_of(self, new: People) -> bool:
        """Whether a file has some of this dataset's identifiers under another heading, which it does not declare."""
        return any(map(self._has_held, new.likely_identifiers([self.unit]).values()))

    def _has_held(self, identifiers: Tokens) -> bool:
        return self.people.has_any(identifiers) or any(one.has_people(identifiers) for one in self.former)

    def match(self, new: People) -> Match:
        """Compare another dataset with this one."""
        if self.shares_people(new):
            return Match.SAME
        if any(self._former_matches(new)):
            return Match.FORMER
        is_known = len(self.people.units) or any(len(one.people) for one in self.former)
        is_comparable = is_known and new.shard is not None and name_key(new.shard.unit) == name_key(self.unit)
        return Match.DIFFERENT if is_comparable else Match.UNKNOWN

    def shares_people(self, new: People) -> bool:
        """Whether the present content detectably has some of these people."""
        own = self.people
        if own.path is not None and new.path is not None:
            one, other = own.path.resolve(), new.path.resolve()
            return one.is_relative_to(other) or other.is_relative_to(one)
        if own.shard is None or new.shard is None:
            return False
        return (
            own.has_any(new.units)
            or own.has_any(new.column_identifiers(self.unit))
            or any(linked_rows(trace, known) for known in own.traces for trace in new.traces)
            or (_are_comparable(own.shard, new.shard) and shared_records(new.records, own.records) > 0)
        )

    def has_size_of(self, other: People) -> bool:
        """Whether both are tables with equally many rows, as two imports of one file without a common column are."""
        shards = [shard for shard in (self.people.shard, other.shard) if shard is not None and shard.schema]
        return len(shards) == 2 and len({len(shard.train) + len(held_out(shard)) for shard in shards}) == 1

    def _former_matches(self, new: People) -> Iterator[bool]:
        for former in self.former:
            yield former.has_people(new.column_identifiers(former.unit))
            yield new.shard is not None and former.has_records(new.shard)
            yield from map(former.has_rows, new.traces)


def datasets_text(names: Sequence[str], conjunction: str = "and") -> str:
    """One or more datasets by name, for a message."""
    return f"datasets {', '.join(names[:-1])} {conjunction} {names[-1]}" if names[1:] else f"dataset {names[0]}"


def file_people(kind: str, path: Path | None, options: TableOptions, labels: Path | None = None) -> People:
    """The evidence in a source before it is encoded: its place, and all columns of its table or labels table."""
    if kind == TABLE:
        return People(table=source_table(path, options.answers, options.shared_read, options), path=path)
    return People(table=source_table(labels, None), path=path)


def source_table(
    path: Path | None,
    mapping: Path | StoredMapping | None,
    shared_read: SharedRead | None = None,
    options: TableOptions = UNKNOWN,
) -> Table | None:
    """A file with all its columns, without the rows that its column mapping leaves out.

    None if it cannot be read; importing it then gives the reason.
    """
    if path is None or not path.is_file():
        return None
    place = mapping or mapping_beside(path)
    try:
        column_mapping = load_mapping(place, is_needed=False)[1]
        names = known_columns(options.schema, column_mapping, options.unit, options.target)
        reading = replace(column_mapping.reading, known_names=names)
        table = without_left_out((shared_read or SharedRead()).first(path, reading), column_mapping)
    except DatasetError:
        return None
    return replace(table, unit=column_mapping.unit) if table.rows else None


def _are_comparable(one: Shard, other: Shard) -> bool:
    """Whether records can be equal by their digests or inputs; if not, hashing them would be wasted."""
    return one.input_shape == other.input_shape or any(shard.train.digests is not None for shard in (one, other))
