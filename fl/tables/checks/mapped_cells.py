"""Tracks which persons have the cells that a column mapping quotes in its `value` and `missing` entries.

An entry can quote one person's cell, such as a doctor's note. A stored dataset has only translated values, so each of
its rows records the entries that matched it, in `LabelledData.mapped_cells`. Exports and withdrawals count those rows.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.support.text_file import decode, parse_toml_text
from bflnode.fl.tables.schemas.columns import comparable, text_of
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.persons import (
    count_persons,
    has_identifier_name,
    identifier_key,
    is_personal,
    likely_persons,
)
from bflnode.fl.tables.schemas.schema_text import toml_key, toml_value
from bflnode.fl.tables.schemas.translation import distinct, matching_labels
from bflnode.fl.tables.values.cells import is_missing, is_missing_word
from bflnode.fl.tables.values.table import MIN_PERSONS, Table, name_key

from .guessing import are_synonyms

_SENTINEL = re.compile(r"-[0-9]|-?(?:9{2,}[78]?|8{3,}|7{3,})")
_SHORT_CODE = re.compile(r".|-?[0-9]{1,3}")
_CONSENT_WORD = re.compile(r"refused|declined|denied|withdrawn|withdrew|revoked|objected|pending|opt(?:ed)?[ _-]?out")
_GENERATED_TITLE = re.compile(r"\A# Column mapping file for .*")


@dataclass(frozen=True, slots=True)
class MappedCell:
    """A cell that a column mapping quotes under `key`, which is `value`, `missing` or `leave_out`."""

    key: str
    column: str
    text: str

    @property
    def code(self) -> int:
        """Its number in `LabelledData.mapped_cells`: never 0, and equal for spellings that match the same rows."""
        text = comparable(self.text) if self.key == "value" else identifier_key(self.text)
        return int.from_bytes(blake2b(f"{self.key}\0{self.column}\0{text}".encode(), digest_size=4).digest()) or 1


def match_cells(table: Table, mapping: ColumnMapping) -> NDArray[np.uint32] | None:
    """`LabelledData.mapped_cells` for all rows of a parsed table; None if no row matches an entry."""
    columns = [codes for codes in _matched_columns(table, mapping) if codes.any()]
    if not columns:
        return None
    if table.units is None:  # the dataset will not know these persons, so only one row of each may count
        persons = np.unique(likely_persons(table), return_inverse=True)[1].astype(np.uint64)
        for codes in columns:
            is_repeat = np.ones(table.rows, np.bool_)
            is_repeat[np.unique(persons << np.uint64(32) | codes, return_index=True)[1]] = False
            codes[is_repeat] = 0
    return np.stack(columns, axis=1)


def _matched_columns(table: Table, mapping: ColumnMapping) -> Iterator[NDArray[np.uint32]]:
    for name, renamed in mapping.value.items():
        if name in table.parsed:
            known = {comparable(text): MappedCell("value", name, text).code for text in _specific(renamed)}
            texts, places = distinct(table.parsed[name])
            yield np.array([*(known.get(comparable(text), 0) for text in texts), 0], np.uint32)[places]
    for name, stated in mapping.reading.missing.items():
        if values := _specific(stated):
            column = table.column(name)
            cells, indices = column.cells()
            matched = np.flatnonzero(matching_labels(column, cells, values))
            candidates, codes = [cells[index] for index in matched.tolist()], np.zeros(len(cells), np.uint32)
            for text in values:
                codes[matched[matching_labels(column, candidates, [text])]] = MappedCell("missing", name, text).code
            yield codes[indices]


def _specific(texts: Collection[str]) -> list[str]:
    """Drop conventional codes such as 999, "unknown" or "ja". Their list is public, so they quote nobody."""
    return [
        text
        for text in texts
        if not (is_missing(text) or is_missing_word(text) or are_synonyms(text, text) or _SENTINEL.fullmatch(text))
    ]


def anonymous_filters(table: Table, mapping: ColumnMapping) -> list[str]:
    """The columns of the `leave_out` rules that can be stored, given a table with all its rows."""

    def can_store(name: str, value: str) -> bool:
        if names_persons(table, name):
            return not value
        cells, indices = table.column(name).cells()
        has_value = matching_labels(table.column(name), cells, [value])[indices]
        return is_anonymous(value, len(np.unique(likely_persons(table)[has_value])))

    return [name for name, values in mapping.leave_out.items() if all(can_store(name, one) for one in values)]


def names_persons(table: Table, name: str) -> bool:
    """Whether a column has identifiers or names, so that none of its values may be stored."""
    return is_personal(column := table.column(name)) or column.name == table.unit


def is_anonymous(value: str, persons: int) -> bool:
    """Whether a filtered column's value may be stored: it is conventional, or `MIN_PERSONS` are known to have it."""
    return persons >= MIN_PERSONS or not _specific([value]) or is_refusal(value)


def is_refusal(value: str) -> bool:
    """Whether a value is a usual word for a lack of consent, such as `declined`."""
    return _CONSENT_WORD.fullmatch(comparable(value)) is not None


def stored_anonymous_filters(shard: Shard) -> list[str]:
    """As `anonymous_filters`, for a dataset, which lacks the rows that were left out.

    The imports of registered tables and labels tables have stored no other rules. Other datasets have their whole
    mapping, as tables had in early versions, so only conventional values are known to be anonymous.
    """
    rules = parse_toml_text(decode(shard.answers)).get("leave_out", {})
    is_checked = shard.filtered > 0 if shard.is_table else not (shard.schema or shard.text_column)

    def can_store(name: str, value: str) -> bool:
        is_identifying = has_identifier_name(name) or name_key(name) == name_key(shard.unit)
        return not value if is_identifying else is_checked or is_anonymous(value, 0)

    return [name for name, values in rules.items() if all(can_store(name, text_of(one)) for one in values)]


def _quoted_cells(mapping: bytes) -> list[MappedCell]:
    document = parse_toml_text(decode(mapping))
    return [
        MappedCell(key, column, text)
        for key in ("value", "missing", "leave_out")
        for column, cells in document.get(key, {}).items()
        for text in _specific(list(map(text_of, cells)))
    ]


def _person_counts(shard: Shard) -> Counter[int]:
    """The number of persons by `MappedCell.code`."""
    counts = Counter[int]()
    if shard.train.mapped_cells is None:
        return counts
    parts = shard.train, held_out(shard)
    units = [part.units for part in parts if part.units is not None]
    persons = np.concatenate(units) if units else None
    for column in np.concatenate([part.mapped_cells for part in parts if part.mapped_cells is not None]).T:
        codes, places = np.unique(column, return_inverse=True)
        counts.update(dict(zip(codes.tolist(), count_persons(places, persons).tolist(), strict=True)))
    return counts


def rare_cells(shard: Shard, mapping: bytes) -> list[MappedCell]:
    """The cells in a dataset's mapping, or a part of it, that fewer than `MIN_PERSONS` persons are known to have.

    A cell that no row has may be that of a removed row, and datasets from before version 0.9 have no counts. Such a
    cell is rare too, unless it is a short code: one character, or up to three digits.
    """
    counts = _person_counts(shard)
    return [
        cell
        for cell in _quoted_cells(mapping)
        if counts[cell.code] < MIN_PERSONS and (counts[cell.code] or not _SHORT_CODE.fullmatch(cell.text))
    ]


def orphaned_cells(whole: Shard, part: Shard) -> list[MappedCell]:
    """The cells that some rows of a dataset have, but none in this part of its rows."""
    lost = _person_counts(whole).keys() - _person_counts(part).keys()
    return [cell for cell in _quoted_cells(whole.answers) if cell.code in lost]


def untraced_entries(shard: Shard) -> list[str]:
    """The names of the stored mapping's parts that match no known row, and so could quote anybody."""
    counts = _person_counts(shard)
    anonymous = {("leave_out", name) for name in stored_anonymous_filters(shard)}
    cells = [cell for cell in _quoted_cells(shard.answers) if (cell.key, cell.column) not in anonymous]
    names = entry_names([cell for cell in cells if not counts[cell.code]])
    text = _GENERATED_TITLE.sub("", decode(shard.answers))
    has_comments = text.count("#") > mapping_text(parse_toml_text(text)).count("#")
    return [*names, *["comments"] * has_comments]


def entry_names(cells: Collection[MappedCell]) -> list[str]:
    """Names such as `value.smoker`, for messages that must not repeat the cells."""
    return sorted({f"{cell.key}.{toml_key(cell.column)}" for cell in cells})


def without_cells(mapping: bytes, cells: Collection[MappedCell] = (), kept_filters: Collection[str] = ()) -> bytes:
    """A mapping without these cells, and without what may name anybody: comments, and the values of other filters."""
    document, omitted = parse_toml_text(decode(mapping)), set(cells)
    if "leave_out" in document:
        document["leave_out"] = {
            name: rule if name in kept_filters else () for name, rule in document["leave_out"].items()
        }
    for key in ("value", "missing"):
        for column, entry in document.get(key, {}).items():
            kept = [cell for cell in entry if MappedCell(key, column, text_of(cell)) not in omitted]
            if key == "value":
                document[key][column] = {cell: entry[cell] for cell in kept}
            elif entry:  # an empty list would turn off the usual markers of missing values
                document[key][column] = kept or [""]
    return mapping_text(document).encode()


def without_counts(shard: Shard) -> Shard:
    """The dataset as versions before 0.9 stored it."""
    return replace(shard, train=replace(shard.train, mapped_cells=None), test=replace(shard.test, mapped_cells=None))


def mapping_text(document: Mapping[str, Any]) -> str:
    """A parsed column mapping as TOML, with one line per key."""
    return "".join(f"{toml_key(key)} = {toml_value(value)}\n" for key, value in document.items())
