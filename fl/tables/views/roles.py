"""From a data dictionary to a task's schema by naming roles, and from a stored dataset back to a registered table."""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, DatasetError, LabelledData, Shard, printable
from bflnode.fl.tables.checks.code_hints import as_dictionary_hints, with_target_hints
from bflnode.fl.tables.draft.events import NO_EVENT, spellings, with_evident_event
from bflnode.fl.tables.schemas.columns import (
    CategoryColumn,
    NumberColumn,
    SchemaColumn,
    SchemaError,
    TargetClass,
    comparable,
)
from bflnode.fl.tables.schemas.schema import ROWS, Schema

from .derivation import listed


@dataclass(frozen=True, slots=True)
class Roles:
    """The roles that a task gives to columns of a data dictionary.

    Attributes:
        outcome: the target. A categorical one has a class per level, and a numeric one is a numeric target.
        event: the outcome's levels that form the second of two classes.
        time: the follow-up time.
        columns: the inputs; empty for all other columns.
    """

    outcome: str = ""
    event: tuple[str, ...] = ()
    time: str = ""
    columns: tuple[str, ...] = ()


def dictionary_of(schema: Schema, outcome: SchemaColumn | None = None) -> Schema:
    """A schema without its roles: the target and the survival time become the last columns.

    The hints are kept. Classes become levels, unless `outcome` describes the target's column.
    """
    if schema.is_dictionary:
        return schema
    target = schema.numeric_target or CategoryColumn(
        name=schema.target, levels=tuple(one.level for one in schema.classes)
    )
    columns = (*as_dictionary_hints(schema, outcome or target), *filter(None, [schema.time]))
    return Schema(target="", classes=(), columns=columns, clip=schema.clip, version=schema.version)


def with_roles(dictionary: Schema, roles: Roles) -> Schema:
    """A task's schema: the named columns of a dictionary in their roles. Without an outcome it stays a dictionary.

    Raises:
        DatasetError: a column does not exist, has two roles, or does not suit its role.
    """
    outcome, time = (named(dictionary, name) if name else None for name in (roles.outcome, roles.time))
    taken = [column for column in (outcome, time) if column is not None]
    inputs = [named(dictionary, name) for name in roles.columns] or [
        one for one in dictionary.columns if one not in taken
    ]
    if twice := [name for name, count in Counter(one.name for one in (*inputs, *taken)).items() if count > 1]:
        raise SchemaError(f"{twice[0]} is named twice among outcome, time and columns: give each column one role")
    if outcome is None:
        if roles.event or time is not None:
            raise SchemaError("event and time need an outcome: name the column that records the event")
        return replace(dictionary, columns=tuple(inputs))
    if not inputs:
        raise SchemaError(f"the data dictionary has no column to predict {outcome.name} from: add some to it")
    if isinstance(time, CategoryColumn):
        raise SchemaError(f"the time {time.name} is categorical in the data dictionary: name a numeric column")
    if isinstance(outcome, NumberColumn) and (roles.event or time is not None):
        raise SchemaError(f"{outcome.name} is numeric in the data dictionary, but an event needs a categorical outcome")
    schema = replace(
        dictionary,
        target=outcome.name,
        classes=_classes(outcome, roles) if isinstance(outcome, CategoryColumn) else (),
        numeric_target=_as_outcome(outcome) if isinstance(outcome, NumberColumn) else None,
        time=time and _as_outcome(time),
        columns=tuple(inputs),
    )
    return with_target_hints(schema, outcome)


def with_indicators(schema: Schema) -> Schema:
    """The schema with a missing-value indicator for each numeric column."""
    columns = (replace(one, has_indicator=True) if isinstance(one, NumberColumn) else one for one in schema.columns)
    return replace(schema, columns=tuple(columns))


def _as_outcome(column: NumberColumn) -> NumberColumn:
    return replace(column, transform="", has_indicator=False)


def _classes(outcome: CategoryColumn, roles: Roles) -> tuple[TargetClass, ...]:
    classes = tuple(TargetClass(name=level, values=(level,)) for level in outcome.levels)
    if not roles.event:
        if not roles.time:
            return classes
        try:
            return with_evident_event(outcome.name, classes, is_survival=True)
        except DatasetError as error:
            text = f"it is not evident which level of {outcome.name} is the event: set event to one of"
            raise SchemaError(f"{text} {listed(outcome.levels)}") from error
    levels = set(map(comparable, outcome.levels))
    spelt = {value: [one for one in map(comparable, spellings(value)) if one in levels][:1] for value in roles.event}
    if unknown := [printable(value) for value, found in spelt.items() if not found]:
        raise SchemaError(
            f"{outcome.name} has no level {listed(unknown)}: choose the event from {listed(outcome.levels)}"
        )
    events = tuple(level for level in outcome.levels if any(comparable(level) in found for found in spelt.values()))
    if not (others := tuple(level for level in outcome.levels if level not in events)):
        raise SchemaError(f"every level of {outcome.name} is an event: leave one out of event")
    sides = ((others, NO_EVENT), (events, "event"))
    return tuple(TargetClass(name=name if values[1:] else values[0], values=values) for values, name in sides)


def offered(dictionary: Schema, columns: Sequence[str] = (), exclude: Sequence[str] = ()) -> Schema:
    """A dictionary with only `columns`, or all if that is empty, and without `exclude`. Raises `SchemaError`."""
    wanted, unwanted = ({named(dictionary, name).name for name in names} for names in (columns, exclude))
    kept = tuple(one for one in dictionary.columns if one.name not in unwanted and (one.name in wanted or not wanted))
    if not kept:
        raise SchemaError("no column is left to offer: exclude fewer columns")
    return replace(dictionary, columns=kept)


def names_outside(schema: Schema, names: Sequence[str]) -> tuple[str, ...]:
    """The names that are neither a column nor the target of a schema, in any letter case."""
    known = {comparable(name) for name in (schema.target, *(column.name for column in schema.columns))}
    return tuple(name for name in names if comparable(name) not in known)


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
