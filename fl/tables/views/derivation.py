"""Whether a task's schema can be derived from a registered table's dictionary, and which filters it adds.

Only the two schemas are compared, so the outcome says nothing about any row. A registered table has lost the values
that its dictionary calls impossible or missing, and those that are no level. A schema that needs them is refused.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.columns import (
    CategoryColumn,
    NumberColumn,
    SchemaColumn,
    TargetClass,
    comparable,
    text_of,
)
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import NOTHING, OTHER, class_finder
from bflnode.fl.tables.values.numerals import number_in

SHOWN_NAMES = 10
"""Columns or values that a message names."""


class NotDerivableError(DatasetError):
    """A task's schema needs values that a registered table does not have. The text follows the table's name."""


class NotOfferedError(NotDerivableError):
    """A task's schema has a column that a registered table does not offer."""


@dataclass(frozen=True, slots=True)
class Filter:
    """A way in which a task's schema discards values that the dictionary keeps.

    Attributes:
        column: its name.
        text: the effect, to follow that name.
    """

    column: str
    text: str

    def __str__(self) -> str:
        return f"{self.column} {self.text}"


@dataclass(frozen=True, slots=True)
class Derivation:
    """A schema that can be derived from a dictionary.

    Attributes:
        dictionary: the offered columns of the table.
        schema: the task's.
        filters: at most one per column.
    """

    dictionary: Schema
    schema: Schema
    filters: tuple[Filter, ...]


def derivation(dictionary: Schema, schema: Schema) -> Derivation:
    """Compare a task's schema with a table's dictionary. A schema names no column twice, so neither does a view.

    Raises:
        NotDerivableError: with the first reason.
    """
    offered = {column.name: column for column in dictionary.columns}
    columns = (*schema.columns, *schema.outcome_columns)
    names = [*(column.name for column in columns), *([schema.target] if schema.classes else [])]
    if absent := [name for name in names if name not in offered]:
        raise NotOfferedError(f"does not offer the column{'s' * (len(absent) > 1)} {listed(absent)}")
    if schema.version != dictionary.version:
        raise NotDerivableError(
            f"was read with schema version {dictionary.version}, but the task's schema has version {schema.version}: "
            f"register the table again with `version = {schema.version}` under [schema] in its dictionary"
        )
    effects = {column.name: list(_column_effects(offered[column.name], column)) for column in columns}
    if schema.classes:
        effects[schema.target] = list(_class_effects(offered[schema.target], schema.classes))
    filters = tuple(Filter(name, " and ".join(texts)) for name, texts in effects.items() if texts)
    return Derivation(dictionary, schema, filters)


def level_places(own: CategoryColumn, wanted: CategoryColumn) -> list[int]:
    """For each level of the dictionary, its index among the task's levels, or `NOTHING`."""
    places = {comparable(level): place for place, level in enumerate(wanted.levels)}
    other = places.get(OTHER, NOTHING)
    places |= dict.fromkeys(map(comparable, wanted.missing), NOTHING)
    return [places.get(comparable(level), other) for level in own.levels]


def level_labels(own: CategoryColumn, classes: tuple[TargetClass, ...]) -> list[int]:
    """For each level of the dictionary, its label, or `NOTHING`. A stored dataset's class is a level of its table."""
    find, whole = class_finder(classes), {one.level: label for label, one in enumerate(classes)}
    return [whole.get(level, find(level)[0]) for level in own.levels]


def listed(names: Sequence[str]) -> str:
    """Names in a message."""
    return ", ".join(names[:SHOWN_NAMES]) + (f" and {len(names) - SHOWN_NAMES} more" if names[SHOWN_NAMES:] else "")


def _column_effects(own: SchemaColumn, wanted: SchemaColumn) -> Iterator[str]:
    if isinstance(own, NumberColumn) and isinstance(wanted, NumberColumn):
        return _number_effects(own, wanted)
    if isinstance(own, CategoryColumn) and isinstance(wanted, CategoryColumn):
        return _level_effects(own, wanted)
    kinds = ("numeric", "categorical") if isinstance(own, NumberColumn) else ("categorical", "numeric")
    raise NotDerivableError(f"has {own.name} as a {kinds[0]} column, but the task needs a {kinds[1]} one")


def _number_effects(own: NumberColumn, wanted: NumberColumn) -> Iterator[str]:
    for key, has, needs in (("unit", own.unit, wanted.unit), ("source", own.source, wanted.source)):
        if has != needs:
            raise NotDerivableError(f"has {own.name} with the {key} {has!r}, but the task has {needs!r}")
    if wanted.limits[0] < own.limits[0] or wanted.limits[1] > own.limits[1]:
        raise NotDerivableError(
            f"keeps {own.name} only from {_range(own)}, but the task takes values from {_range(wanted)}"
        )
    if lost := [text_of(code) for code in own.missing if code not in wanted.missing]:
        raise NotDerivableError(f"stores {own.name} = {listed(lost)} as missing, but the task does not")
    if wanted.limits != own.limits:
        yield f"counts as missing outside {_range(wanted)}"
    if codes := [text_of(code) for code in wanted.missing if code not in own.missing]:
        yield f"counts as missing where it is {listed(codes)}"


def _level_effects(own: CategoryColumn, wanted: CategoryColumn) -> Iterator[str]:
    levels, missing = set(map(comparable, own.levels)), set(map(comparable, own.missing))
    unknown = [level for level in wanted.levels if comparable(level) not in {*levels, OTHER}]
    unknown += [code for code in wanted.missing if comparable(code) not in levels | missing]
    if unknown:
        raise NotDerivableError(f"has no level {listed(unknown)} in {own.name}")
    lost = [code for code in own.missing if comparable(code) not in map(comparable, wanted.missing)]
    if lost and OTHER in map(comparable, wanted.levels):
        raise NotDerivableError(f"stores {own.name} = {listed(lost)} as missing, but the task counts that as {OTHER}")
    places = level_places(own, wanted)
    if dropped := [level for level, place in zip(own.levels, places, strict=True) if place == NOTHING]:
        yield f"counts as missing where it is {listed(dropped)}"


def _class_effects(own: SchemaColumn, classes: tuple[TargetClass, ...]) -> Iterator[str]:
    values = [value for one in classes for value in one.values]
    if isinstance(own, NumberColumn):
        if texts := [value for value in values if math.isnan(number_in(value))]:
            raise NotDerivableError(f"has {own.name} as a numeric column, but the task's classes list {listed(texts)}")
        low, high = own.limits
        if lost := [one for one in values if number_in(one) in own.missing or not low <= number_in(one) <= high]:
            raise NotDerivableError(f"stores {own.name} = {listed(lost)} as missing, but the task does not")
        for start, end in sorted(one.range for one in classes if not one.values):
            low = max(low, end) if start <= low else low
        if low <= high and low < math.inf:
            yield "leaves out the rows whose value is in no class"
        return
    labels = level_labels(own, classes)
    classes = tuple(one for one in classes if one.level not in own.levels)
    values = [value for one in classes for value in one.values]
    if unknown := [value for value in values if comparable(value) not in map(comparable, own.levels)]:
        raise NotDerivableError(f"has no level {listed(unknown)} in {own.name}")
    if not all(one.values for one in classes) and any(math.isnan(number_in(level)) for level in own.levels):
        raise NotDerivableError(f"has levels of {own.name} that are not numbers, but the task's classes are ranges")
    if dropped := [level for level, label in zip(own.levels, labels, strict=True) if label == NOTHING]:
        yield f"leaves out the rows where it is {listed(dropped)}"


def _range(column: NumberColumn) -> str:
    return " to ".join(map(text_of, column.limits))
