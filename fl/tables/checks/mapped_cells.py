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
from bflnode.fl.tables.schemas.persons import count_persons, identifier_key, likely_persons
from bflnode.fl.tables.schemas.schema_text import toml_key, toml_value
from bflnode.fl.tables.schemas.translation import distinct, matching_labels
from bflnode.fl.tables.values.cells import is_missing, is_missing_word
from bflnode.fl.tables.values.table import MIN_PERSONS, Table

from .guessing import are_synonyms

_SENTINEL = re.compile(r"-[0-9]|-?(?:9{2,}[78]?|8{3,}|7{3,})")
_SHORT_CODE = re.compile(r".|-?[0-9]{1,3}")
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
    names = entry_names([cell for cell in _quoted_cells(shard.answers) if not counts[cell.code]])
    text = _GENERATED_TITLE.sub("", decode(shard.answers))
    has_comments = text.count("#") > mapping_text(parse_toml_text(text)).count("#")
    return [*names, *["comments"] * has_comments]


def entry_names(cells: Collection[MappedCell]) -> list[str]:
    """Names such as `value.smoker`, for messages that must not repeat the cells."""
    return sorted({f"{cell.key}.{toml_key(cell.column)}" for cell in cells})


def without_cells(mapping: bytes, cells: Collection[MappedCell] = ()) -> bytes:
    """A mapping without these cells. Comments and the values of `leave_out` go too, since they may name anybody."""
    document, omitted = parse_toml_text(decode(mapping)), set(cells)
    if "leave_out" in document:
        document["leave_out"] = dict.fromkeys(document["leave_out"], ())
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
