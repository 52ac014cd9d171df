"""The rows and the column mapping of a view, which is a registered table encoded by a task's schema.

Each row of a view is a function of one row of the table and of the public schema, so differential privacy carries over.
The result is the same as importing the table's file with that schema, except that the table's split holds.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, MAX_TARGET, LabelledData, Shard
from bflnode.fl.data.splitting import held_out, split_mark
from bflnode.fl.support.mapped_arrays import Spool
from bflnode.fl.tables.checks.cell_parser import CellParser, Notation
from bflnode.fl.tables.checks.changes import MADE_MISSING, MERGED, REPEATED, UNLISTED
from bflnode.fl.tables.encoding import fill_inputs
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn, comparable
from bflnode.fl.tables.schemas.findings import mapping_line
from bflnode.fl.tables.schemas.mapping import ColumnMapping, parse_mapping
from bflnode.fl.tables.schemas.stored_mapping import with_lines
from bflnode.fl.tables.schemas.translation import NOTHING, OTHER
from bflnode.fl.tables.values.cells import WORDS
from bflnode.fl.tables.values.numerals import number_in

from .derivation import Derivation, Filter, level_labels, level_places

BLOCK_CELLS = 2**19
"""Values that are encoded at once: 4 MiB, whatever the size of the table."""

_MARKERS = ("NA", *sorted(word.replace("_", " ") for word in WORDS - {"na"}))
"""Texts that are missing values beside some levels only. Mappings ignore letter case, so "NA" stands for "na" too."""

Values = NDArray[np.float64]
Changes = NDArray[np.uint8]


def view_of(table: Shard, derived: Derivation, folder: Path | None = None) -> Shard:
    """Derive a view, with large arrays in temporary files in `folder`.

    It may have no training rows, and `held_out` may find no test rows.
    """
    encoder, parts = _Encoder(table, derived), (table.train, held_out(table))
    train, test = (encoder.encode(part, folder) for part in parts)
    dropped = table.dropped + sum(map(len, parts)) - len(train) - len(test)
    split = split_mark(table.split, has_test_rows=bool(len(test)))
    if not len(test):
        test = train.take(np.arange(1)) if len(train) else _stand_in(train)
    lines = merged_level_lines(derived, parse_mapping(table.answers, Path("the stored column mapping")))
    schema, mapping = derived.schema.to_bytes(), with_lines(table.answers, list(lines))
    return replace(
        table, train=train, test=test, schema=schema, answers=mapping, split=split, dropped=dropped, is_view=True
    )


def filtered_rows(table: Shard, derived: Derivation) -> dict[Filter, NDArray[np.bool_]]:
    """For each filter, the rows whose value it discards: training rows, then test rows."""
    encoder, schema, found = _Encoder(table, derived), derived.schema, {}
    columns = {column.name: column for column in (*schema.columns, *schema.outcome_columns)}
    parts = [part.exact for part in (table.train, held_out(table)) if part.exact is not None]
    for one in derived.filters:
        before = np.concatenate([exact[:, encoder.places[one.column]] for exact in parts])
        if one.column in columns:
            after = encoder.converted(columns[one.column], before, np.zeros(len(before), np.uint8))[0]
            found[one] = np.isnan(after) & ~np.isnan(before)
        else:
            found[one] = (encoder.labels(before) == NOTHING) & ~np.isnan(before)
    return found


def merged_level_lines(derived: Derivation, mapping: ColumnMapping) -> Iterator[str]:
    """Mapping lines with which prediction, which has only the task's schema, reads merged levels as the view does.

    A cell's meaning depends on the listed levels: "unknown" is a value beside the level "A1", but missing among numeric
    codes. Each unlisted text that would be read differently is mapped to `other`. The lines depend on no row.
    """
    offered = {column.name: column for column in derived.dictionary.columns}
    for column in derived.schema.columns:
        own = offered[column.name]
        if not isinstance(column, CategoryColumn) or not isinstance(own, CategoryColumn) or column == own:
            continue
        renamed, missing = (
            mapping.value.get(own.name, {}),
            mapping.reading.missing_in(mapping.column.get(own.name, own.name)),
        )
        imported, predicted = (CellParser(one, renamed, missing) for one in (own, column))
        has_other = OTHER in map(comparable, column.levels)
        for text in {comparable(text): text for text in (*_MARKERS, *own.levels)}.values():
            before, now = imported.parse(text, Notation()), predicted.parse(text, Notation())
            is_unlisted = predicted.known(text) is None and imported.known(text) not in own.missing
            if is_unlisted and before not in (None, now) and (has_other or now is not None):
                yield mapping_line("value", own.name, OTHER, text)


class _Encoder:
    def __init__(self, table: Shard, derived: Derivation) -> None:
        self._schema, self._own = derived.schema, {column.name: column for column in derived.dictionary.columns}
        self._answers = parse_mapping(table.answers, Path("the stored column mapping"))
        self.places = {name: place for place, name in enumerate(self._own)}

    def encode(self, part: LabelledData, folder: Path | None) -> LabelledData:
        """The rows of one side of the split that have a usable target."""
        schema, source, codes = self._schema, part.exact, part.changes
        assert source is not None, "a table has exact values"
        assert codes is not None, "a table records its changes"
        labels = part.labels if schema.is_dictionary else self.labels(source[:, self.places[schema.target]].copy())
        kept = np.flatnonzero(labels != NOTHING)
        labels, width = labels[kept], len(schema.columns) + 2
        units, persons, keys = (
            None if one is None else one[kept] for one in (part.units, part.person_keys, part.row_keys)
        )
        repeated: NDArray[np.integer[Any]] = codes[kept, -1]
        if units is not None:
            _, places, counts = np.unique(units, return_inverse=True, return_counts=True)
            repeated = REPEATED * (counts[places] > 1)
        features, parts = 0 if schema.is_dictionary else schema.features, schema.parts
        inputs = Spool((len(kept), 1, 1, features), np.float32, folder)
        exact, changes = Spool((len(kept), width), np.float64, folder), Spool((len(kept), width + 1), np.uint8, folder)
        step = max(1, BLOCK_CELLS // max(source.shape[1], features))
        for start in range(0, len(kept), step):
            rows, block = kept[start : start + step], slice(start, start + step)
            values, changed = self._block(source[rows].T, codes[rows].T)
            changed[-1] = repeated[block]
            if schema.classes:
                values[EXACT_TARGET] = labels[block]
            if features:
                encoded = np.zeros((features, len(rows)), np.float32).T
                for column, own, numbers in zip(schema.columns, parts, values, strict=False):
                    fill_inputs(encoded[:, own], column, numbers, schema.clip)
                inputs.append(encoded)
            exact.append(values.T)
            changes.append(changed.T)
        unclipped = exact.array()
        return LabelledData(
            inputs.array(),
            labels,
            schema.class_names,
            units=units,
            targets=None if schema.numeric_target is None else unclipped[:, EXACT_TARGET].astype(np.float32),
            exact=unclipped,
            changes=changes.array(),
            person_keys=persons,
            row_keys=keys,
            mapped_cells=None if part.mapped_cells is None else part.mapped_cells[kept],
        )

    def _block(self, source: Values, codes: Changes) -> tuple[Values, Changes]:
        """`LabelledData.exact` and `changes` without labels. Arguments and results have one row per column."""
        schema, width = self._schema, len(self._schema.columns) + 2
        values, changes = np.empty((width, source.shape[1])), np.zeros((width + 1, source.shape[1]), np.uint8)
        values[EXACT_TARGET:] = np.nan
        outcomes = ((width + EXACT_TARGET, schema.numeric_target), (width + EXACT_TIME, schema.time))
        for index, column in (*enumerate(schema.columns), *outcomes):
            if column is not None:
                place = self.places[column.name]
                values[index], changes[index] = self.converted(column, source[place], codes[place])
        return values, changes

    def labels(self, values: Values) -> NDArray[np.int64]:
        """The label of each value of the target column, or `NOTHING`."""
        own, classes = self._own[self._schema.target], self._schema.classes
        if self._schema.numeric_target is not None:
            values = self.converted(self._schema.numeric_target, values, np.zeros(len(values), np.uint8))[0]
            return np.where(np.abs(values) <= MAX_TARGET, 0, NOTHING)
        if isinstance(own, CategoryColumn):
            return np.array([*level_labels(own, classes), NOTHING])[_level_indices(values)]
        labels = np.full(len(values), NOTHING)  # later assignments take precedence, as in `class_finder`
        for label, one in enumerate(classes):
            labels[values == number_in(one.name)] = label
        for label, one in enumerate(classes):
            if not one.values:
                labels[(one.range[0] <= values) & (values < one.range[1])] = label
        for label, one in enumerate(classes):
            labels[np.isin(values, [number_in(value) for value in one.values])] = label
        return labels

    def converted(self, column: SchemaColumn, values: Values, changes: Changes) -> tuple[Values, Changes]:
        """A column of the table in the terms of the task's column."""
        own = self._own[column.name]
        if isinstance(own, CategoryColumn):
            assert isinstance(column, CategoryColumn), "the derivation has checked the types"
            return _converted_levels(own, column, values, changes)
        assert isinstance(column, NumberColumn), "the derivation has checked the types"
        if codes := [code for code in column.missing if code not in own.missing]:
            # Missing value codes are written in the site's unit, before its conversion.
            factor, offset = self._answers.factor.get(own.name, 1.0), self._answers.offset.get(own.name, 0.0)
            values = np.where(np.isin(values, np.array(codes) * factor + offset), np.nan, values)
        if column.limits != own.limits:
            is_outside = (values < column.limits[0]) | (values > column.limits[1])
            values, changes = np.where(is_outside, np.nan, values), np.where(is_outside, MADE_MISSING, changes)
        return values, changes


def _converted_levels(
    own: CategoryColumn, column: CategoryColumn, values: Values, changes: Changes
) -> tuple[Values, Changes]:
    places, codes = _level_lookup(own, column)
    indices = np.where(changes == UNLISTED, len(own.levels), _level_indices(values))
    changed = codes[indices]
    return places[indices], np.where(changed > 0, changed, changes)


@lru_cache(maxsize=1024)
def _level_lookup(own: CategoryColumn, column: CategoryColumn) -> tuple[Values, Changes]:
    """The task's level index and the change for each level of the dictionary, an unlisted value, and a missing one."""
    names = [comparable(level) for level in column.levels]
    named, other = {*names, *map(comparable, column.missing)}, names.index(OTHER) if OTHER in names else NOTHING
    places = np.array([*level_places(own, column), other, NOTHING])
    is_unlisted = np.array([*(comparable(level) not in named for level in own.levels), True, False])
    codes = is_unlisted * (MADE_MISSING if other == NOTHING else MERGED)
    return np.where(places == NOTHING, np.nan, places), codes.astype(np.uint8)


def _level_indices(values: Values) -> NDArray[np.intp]:
    """Level indices as integers, with -1 for missing values."""
    return np.where(np.isnan(values), -1, values).astype(np.intp)


def _stand_in(empty: LabelledData) -> LabelledData:
    """A row of zeros in the form of data without rows, because a shard's test side cannot be empty."""
    names = ("inputs", "labels", "units", "targets", "exact", "changes", "person_keys", "row_keys", "mapped_cells")
    arrays = {name: array for name in names if (array := getattr(empty, name)) is not None}
    rows: dict[str, Any] = {name: np.zeros((1, *array.shape[1:]), array.dtype) for name, array in arrays.items()}
    return replace(empty, **rows)
