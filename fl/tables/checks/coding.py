"""Check that a site codes the target and the categorical columns as the schema does."""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import printable
from bflnode.fl.tables.schemas.columns import CategoryColumn, comparable
from bflnode.fl.tables.schemas.findings import (
    FEWEST,
    SHOWN_VALUES,
    Finding,
    OtherFinding,
    UnlistedFinding,
    UnmatchedFinding,
    are_many,
    counts_text,
    mapping_line,
    share_text,
)
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.persons import count_persons, likely_persons
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import OTHER, Translated, class_finder, distinct, own_column
from bflnode.fl.tables.schemas.unlisted import unanswered
from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.table import MIN_PERSONS, Column, Table

from . import guessing
from .losses import unread_counts
from .other_values import OtherValues, listed

MAX_OTHER_SHARE = 0.1
"""An unlisted value in more of the rows, while a level has none, is probably that level under another name."""


def shifted_codes(values: Collection[str], levels: Collection[str]) -> dict[str, str]:
    """Map a site's codes to levels that are all one higher or all one lower, such as 1/2 to 0/1; else nothing."""
    known = {number_in(level): level for level in levels if not math.isnan(number_in(level))}
    # A code far from all levels, such as 9 for "unknown", must not hide the shift of the others.
    near = {number + step for number in known for step in (-1, 0, 1)}
    numbers = {value: number_in(value) for value in values if number_in(value) in near}
    if len(numbers) > max(1, len(values) / 2) and not known.keys() >= set(numbers.values()):
        for shift in (-1, 1):
            if all(number + shift in known for number in numbers.values()):
                return {value: known[number + shift] for value, number in numbers.items()}
    return {}


def target_values(schema: Schema) -> list[str]:
    """List the values that name a class."""
    return [value for one in schema.classes for value in one.values or (one.name,)]


class CodingCheck:
    """Compares the values in one table with the schema's classes and levels."""

    def __init__(self, table: Table, schema: Schema, mapping: ColumnMapping) -> None:
        self._table = table
        self._schema = schema
        self._mapping = mapping

    def target(self, strange: Mapping[str, int], rows: Mapping[str, int]) -> Iterator[Finding]:
        """Check the target, given the row counts of its unknown values and of the classes."""
        schema, name = self._schema, self._schema.target
        own = own_column(self._table, name, self._mapping)
        assert own is not None, "labels were read from it"
        strange = {**strange, **unread_counts(self._table, own, self._mapping)}
        values, labelled = target_values(schema), sum(rows.values())
        absent = [one for one, count in rows.items() if not count]
        # With ranges, the codes 1 and 2 can both be valid and yet mean 0 and 1.
        find = class_finder(schema.classes)
        is_binary = find("0")[1] and find("1")[1] and find("0") != find("1")
        if absent and (shift := self._shift(name, own, [*values, "0", "1"] if is_binary else values)):
            yield shift
        elif strange:
            text = f"has {counts_text(strange)}, which match no class: these rows are left out"
            meant, first = guessing.values(strange, values), next(iter(strange))
            if not meant:
                text += f'. Write {mapping_line("value", name, "…", first)} with a class, or with "" to confirm this'
                if len(values) > 2 and not any(math.isnan(number_in(value)) for value in (*strange, *values)):
                    text += ". In a new schema, --regression or --cut keeps them"
            unknown = sum(strange.values())
            is_frequent = are_many(unknown, labelled) if schema.version == 1 else self._recurs(own, strange)
            is_serious = bool(absent) or is_frequent or unknown > labelled
            yield Finding(name, text, _lines(name, meant), is_serious, guessing.are_safe_values(meant))
        elif not labelled:
            yield Finding(name, "has no value in any row: training needs target values", is_serious=True)
        elif absent:
            named = ", ".join(absent[:SHOWN_VALUES])
            yield Finding(name, f"has no rows of the class {named}: check that this site codes it as the schema does")

    def levels(self, found: Translated) -> Iterator[Finding]:
        """Check a categorical column."""
        column, own, name = found.column, found.own, found.column.name
        assert isinstance(column, CategoryColumn)
        assert own is not None
        has_other = OTHER in map(comparable, column.levels)
        unread = unread_counts(self._table, own, self._mapping)
        unlisted = unanswered(found, self._mapping)
        strange = {**unlisted, **unread}
        rows, present = sum(strange.values()), found.values[~np.isnan(found.values)]
        known = len(present) + sum(found.strange.values()) * (not has_other) - sum(unlisted.values())
        seen = set(np.unique(present).tolist())
        lacks_level = any(place not in seen and comparable(one) != OTHER for place, one in enumerate(column.levels))
        is_training = not self._table.reading.for_prediction
        # A rare code next to the listed ones is what `other` is for.
        if lacks_level and (rows >= FEWEST or not has_other) and (shift := self._shift(name, own, column.levels)):
            # Like another unit, a shift changes the meaning of valid cells, so it also stops a prediction.
            yield replace(shift, is_serious=is_training or are_many(rows, known) or not (known or has_other))
            return
        if not strange:
            if not known:
                yield Finding(name, "is empty here, and counts as missing in all rows")
            return
        named = listed(column.levels)
        if meant := guessing.values(strange, column.levels):
            text = f"has {counts_text(strange)}, but the schema has {named}. Do they mean the same?"
            may_refuse = is_training or not known
            is_serious = may_refuse and (lacks_level or not has_other or self._recurs(own, strange))
            yield Finding(name, text, _lines(name, meant), is_serious, guessing.are_safe_values(meant))
            return
        if has_other:
            fate = f"{OTHER} or as missing" if unread else OTHER
            is_common = rows > known or max(strange.values()) > MAX_OTHER_SHARE * (rows + known)
            is_replaced = self._schema.version > 1 and lacks_level and is_common and self._recurs(own, strange)
            is_serious = (rows >= FEWEST and not known) or is_replaced
        else:
            fate = "missing"
            if self._schema.version == 1:  # its models were trained with the unread cells as missing values
                is_serious = are_many(sum(unlisted.values()), known)
            else:
                is_serious = are_many(rows, known) or self._recurs(own, strange)
        if not is_training:
            # A task may list fewer levels than a site's dictionary, so training may have had these values too. Without
            # any known value the column is coded differently, unless a few rows or one value belong to `other`.
            is_serious = not known and (not has_other or (rows >= FEWEST and len(strange) > 1))
        mapped = self._mapping.value.get(name, {})
        mistyped = [value for value in strange if value in mapped]  # mapped, but to no level
        if is_serious and not mistyped:
            yield _about_other(OtherValues(column, unlisted, unread, self._table.rows), has_match=bool(known))
            return
        if len(strange) > SHOWN_VALUES:
            fate += f", in {share_text(rows / self._table.rows)} of the rows"
        outcome = "" if is_serious else f": they count as {fate}"
        example = max(mistyped or strange, key=strange.__getitem__)
        text = f"has {counts_text(strange)}, which the schema does not list ({named}){outcome}. "
        if mistyped:
            text += f"The mapping's {mapping_line('value', name, mapped[example], example)} names none of these. "
        text += (
            f"To map a value, write {mapping_line('value', name, '…', example)} in the column mapping file, with a "
            'level, or with "" for missing'
        )
        is_only_other = has_other and not (is_serious or unread or mistyped)
        yield (OtherFinding if is_only_other else Finding)(name, text, is_serious=is_serious)

    def _shift(self, name: str, own: Column, levels: Sequence[str]) -> Finding | None:
        """Ask about shifted codes until each is mapped: mapping only the unknown code would merge two levels."""
        mapped = self._mapping.value.get(name, {})
        shifted = shifted_codes([value for value in distinct(own)[0] if mapped.get(value) != ""], levels)
        unmapped = {value: level for value, level in shifted.items() if value not in mapped}
        if not unmapped:
            return None
        text = (
            f"is coded {'/'.join(shifted)} here, but {'/'.join(shifted.values())} in the schema. Check your codebook "
            "and map every code, even one that keeps its meaning. Are they in the same order?"
        )
        return Finding(name, text, _lines(name, unmapped), is_serious=True)

    def _recurs(self, own: Column, strange: Mapping[str, int]) -> bool:
        """Whether an unknown value is so frequent that a draft from this table would list it."""
        texts, places = distinct(own)
        persons = dict(zip(texts, count_persons(places, self._persons).tolist(), strict=True))
        return any(persons.get(value, rows) >= MIN_PERSONS for value, rows in strange.items())

    @cached_property
    def _persons(self) -> NDArray[np.uint64]:
        return likely_persons(self._table)


def _about_other(other: OtherValues, *, has_match: bool) -> Finding:
    name = other.column.name
    line = mapping_line("value", name, "…", printable(other.values[0]))
    if has_match:
        text = f"{other.partial_text()} Map other spellings as in {line}; the rest can count as {other.fate}."
        text += "" if other.has_other else f' Without that level, a mapping to "{OTHER}" means missing.'
        return UnlistedFinding(name, text, other.lines(), is_serious=True)
    text = (
        f"{other.unmatched_text()} If that is another coding, write {line} with a level for each value. To count the "
        f"column as missing at this site, write {mapping_line('column', name, '')}"
    )
    return UnmatchedFinding(name, text, is_serious=True)


def _lines(name: str, meant: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(mapping_line("value", name, level, value) for value, level in meant.items())
