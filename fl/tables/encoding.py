"""Rows of a table as samples to learn from: numbers around 0, as the schema says."""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, LabelledData

from .checks.changes import MADE_MISSING, REPEATED, UNLISTED, is_repeated, value_changes
from .checks.parsing import ensure_parsed
from .schemas.columns import CategoryColumn, NumberColumn, SchemaColumn
from .schemas.mapping import EMPTY_MAPPING, ColumnMapping
from .schemas.schema import Schema
from .schemas.translation import NOTHING, translated, translated_labels
from .values.table import Table

PRESENT = 2.0
"""Of a level or an indicator; absent is 0. With 1, short training learns less from categories than from numbers: on the
four hospitals of the UCI heart disease data the area under the curve is .78, and .82 with 2."""

GROUP_COLUMNS = 8
"""Columns that are written into the rows together, since they share a cache line."""

MAX_INPUT = float(np.finfo(np.float32).max)
"""Inputs saturate here whatever a schema's `clip` is. An overflow would let one row make a site refuse a task."""


def encoded(table: Table, schema: Schema, mapping: ColumnMapping = EMPTY_MAPPING) -> LabelledData:
    """The rows that have a usable target, as samples to learn from. A data dictionary gives all rows and no inputs.

    Raises:
        DatasetError: a column of the schema isn't there, and no answer says so.
    """
    table = ensure_parsed(table, schema, mapping)
    labels, _ = translated_labels(table, schema, mapping)
    is_labelled = labels != NOTHING
    units = None if table.units is None else table.units[is_labelled]
    labels = labels[is_labelled]
    inputs = np.zeros((len(labels), 1, 1, 0 if schema.is_dictionary else schema.features), dtype=np.float32)
    exact = np.empty((len(labels), len(schema.columns) + 2))
    changes = np.zeros((len(labels), len(schema.columns) + 3), np.uint8)
    kept, parts = slice(None) if is_labelled.all() else is_labelled, schema.parts
    for start in range(0, len(schema.columns), GROUP_COLUMNS):
        group = schema.columns[start : start + GROUP_COLUMNS]
        values = np.empty((len(group), len(labels)))
        for index, column in enumerate(group, start):
            found = translated(table, column, mapping)
            values[index - start] = found.values[kept]
            unlisted = UNLISTED if schema.is_dictionary and isinstance(column, CategoryColumn) else MADE_MISSING
            if (changed := value_changes(table, found, mapping, unlisted)).any():
                changes[:, index] = changed[kept]
            if not schema.is_dictionary:
                fill_inputs(inputs[:, 0, 0, parts[index]], column, values[index - start], schema.clip)
        exact[:, start : start + len(group)] = values.T
    exact[:, EXACT_TIME] = np.nan
    exact[:, EXACT_TARGET] = np.nan if schema.is_dictionary else labels
    for index, outcome in ((EXACT_TARGET, schema.numeric_target), (EXACT_TIME, schema.time)):
        if outcome is not None:
            found = translated(table, outcome, mapping)
            exact[:, index] = found.values[is_labelled]
            changes[:, index - 1] = value_changes(table, found, mapping)[is_labelled]
    changes[:, -1] = REPEATED * is_repeated(table, is_labelled)
    targets = None if schema.numeric_target is None else exact[:, EXACT_TARGET].astype(np.float32)
    return LabelledData(inputs, labels, schema.class_names, units=units, targets=targets, exact=exact, changes=changes)


def encoded_inputs(table: Table, schema: Schema, mapping: ColumnMapping = EMPTY_MAPPING) -> NDArray[np.float32]:
    """All rows, (rows, 1, 1, features), to predict from; the target isn't needed.

    Raises:
        DatasetError: a column of the schema isn't there, and no answer says so.
    """
    table = ensure_parsed(table, schema, mapping)
    inputs = np.zeros((table.rows, 1, 1, schema.features), dtype=np.float32)
    for column, part in zip(schema.columns, schema.parts, strict=True):
        fill_inputs(inputs[:, 0, 0, part], column, translated(table, column, mapping).values, schema.clip)
    return inputs


def fill_inputs(inputs: NDArray[np.float32], column: SchemaColumn, values: NDArray[np.float64], clip: float) -> None:
    """Write the inputs of one column, (rows, its features), which are 0."""
    is_gap = np.isnan(values)
    match column:
        case NumberColumn():
            with np.errstate(over="ignore"):
                scaled = values - column.centre
                scaled /= column.scale
            scaled = np.arcsinh(scaled) if column.transform else scaled
            scaled[is_gap.nonzero()] = 0.0
            bound = min(clip, MAX_INPUT)
            inputs[:, 0] = scaled.clip(-bound, bound, out=scaled)
        case CategoryColumn(levels=levels) if len(levels) == 2:
            inputs[:, 0] = np.where(is_gap, 0.0, 2 * values - 1)
        case _:
            rows = np.flatnonzero(~is_gap)
            inputs[rows, values[rows].astype(np.int64)] = PRESENT
    if column.has_indicator:
        inputs[is_gap, -1] = PRESENT
