"""From a data dictionary to a task's schema by naming roles, and from a stored dataset back to a registered table."""

import math
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, DatasetError, LabelledData, Shard, printable
from bflnode.fl.tables.schemas.columns import (
    CategoryColumn,
    SchemaColumn,
    SchemaError,
    comparable,
)
from bflnode.fl.tables.schemas.schema import ROWS, Schema

from .derivation import listed


def dictionary_of(schema: Schema) -> Schema:
    """A schema without its roles: the target and the survival time become the last columns. Classes become levels."""
    if schema.is_dictionary:
        return schema
    target = schema.numeric_target or CategoryColumn(
        name=schema.target, levels=tuple(one.level for one in schema.classes)
    )
    inputs = (replace(column, rises_with="") for column in schema.columns)
    columns = (*inputs, target, *filter(None, [schema.time]))
    return Schema(target="", classes=(), columns=columns, clip=schema.clip, version=schema.version)


def offered(dictionary: Schema, columns: Sequence[str] = (), exclude: Sequence[str] = ()) -> Schema:
    """A dictionary with only `columns`, or all if that is empty, and without `exclude`. Raises `SchemaError`."""
    wanted, unwanted = ({named(dictionary, name).name for name in names} for names in (columns, exclude))
    kept = tuple(one for one in dictionary.columns if one.name not in unwanted and (one.name in wanted or not wanted))
    if not kept:
        raise SchemaError("no column is left to offer: exclude fewer columns")
    return replace(dictionary, columns=kept)


def named(dictionary: Schema, name: str) -> SchemaColumn:
    """A dictionary's column, in any letter case. Raises `SchemaError`."""
    for column in dictionary.columns:
        if comparable(column.name) == comparable(name):
            return column
    known = listed([column.name for column in dictionary.columns])
    raise SchemaError(f"the data dictionary has no column {printable(name)!r}: choose from {known}")


def as_table(stored: Shard, dictionary: Schema) -> Shard:
    """A stored dataset with some columns of its `dictionary_of`, as a table. It keeps its split and any keys.

    Raises:
        DatasetError: the dataset has no exact values.
    """
    schema = Schema.from_bytes(stored.schema)
    places = {column.name: place for place, column in enumerate(schema.columns)}
    width = len(schema.columns) + 2
    places[schema.target] = width + EXACT_TARGET
    if schema.time is not None:
        places[schema.time.name] = width + EXACT_TIME
    wanted = [places[column.name] for column in dictionary.columns]

    def converted(part: LabelledData) -> LabelledData:
        if part.exact is None:
            raise DatasetError("the dataset holds only rounded, clipped values: register its file instead")
        exact = np.full((len(part), len(wanted) + 2), math.nan)
        changes = np.zeros((len(part), len(wanted) + 3), np.uint8)
        exact[:, : len(wanted)] = part.exact[:, wanted]
        if part.changes is not None:
            changes[:, : len(wanted)], changes[:, -1] = part.changes[:, wanted], part.changes[:, -1]
        inputs, labels = np.zeros((len(part), 1, 1, 0), np.float32), np.zeros(len(part), np.int64)
        return replace(
            part, inputs=inputs, labels=labels, class_names=(ROWS,), targets=None, exact=exact, changes=changes
        )

    return replace(stored, train=converted(stored.train), test=converted(stored.test), schema=dictionary.to_bytes())
