"""Holding a site's table against the network's schema: what doesn't fit, and the answer that makes it fit.

Each finding has the lines for the site's file of answers that would settle it, where they can be told. What they are
guessed from is in `guessing`. The values of single columns are checked in `coding` and `number_checks`.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn, comparable
from bflnode.fl.tables.schemas.derived import operands
from bflnode.fl.tables.schemas.findings import AbsentFinding, Finding, counts_text, mapping_line, rows_text
from bflnode.fl.tables.schemas.mapping import EMPTY_MAPPING, ColumnMapping
from bflnode.fl.tables.schemas.persons import is_identifier
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import toml_key, toml_value
from bflnode.fl.tables.schemas.translation import NOTHING, Translated, own_column, translated, translated_labels
from bflnode.fl.tables.values.table import Column, Table

from . import guessing
from .code_hints import check_hints
from .coding import CodingCheck, target_values
from .losses import unread_cells
from .number_checks import check_numbers
from .parsing import ensure_parsed

SHOWN_COLUMNS = 20
"""Columns that a message names."""


@dataclass(frozen=True, slots=True)
class Checked:
    """A table held against a schema.

    Attributes:
        findings: serious ones first.
        rows: with a class, by class.
        unlabelled: rows without one.
    """

    findings: tuple[Finding, ...]
    rows: Mapping[str, int]
    unlabelled: int

    @property
    def fits(self) -> bool:
        """Whether the table can be learnt from."""
        return not any(finding.is_serious for finding in self.findings)


def checked(table: Table, schema: Schema, mapping: ColumnMapping = EMPTY_MAPPING) -> Checked:
    """Hold a table against the schema.

    A column that isn't there is looked for under other names, and then checked as if that were answered.

    Raises:
        DatasetError: the answers name a column that isn't there.
    """
    unnamed = _without_names(table, schema, mapping)
    if unnamed is not None:
        return Checked((unnamed,), dict.fromkeys(schema.class_names, 0), table.rows)
    table = ensure_parsed(table, schema, mapping)
    findings = [*_unused_entries(schema, mapping)]
    lost, unused = _lost_columns(table, schema, mapping)
    findings += _about_lost(lost, unused, schema)
    mapping = replace(mapping, column={**mapping.column, **lost})
    rows, unlabelled = dict.fromkeys(schema.class_names, 0), table.rows
    coding, about_values = CodingCheck(table, schema, mapping), list[Finding]()
    if mapping.column.get(schema.target) != "":
        labels, strange = translated_labels(table, schema, mapping)
        counts = np.bincount(labels[labels != NOTHING], minlength=len(rows)).tolist()
        rows = dict(zip(schema.class_names, counts, strict=True))
        unlabelled -= sum(counts)
        if schema.classes:
            about_values += coding.target(strange, rows)
        about_values += _check_outcomes(table, schema, mapping)
    for column in (*schema.columns, *schema.outcome_columns):
        found = translated(table, column, mapping)
        if found.own is not None:
            is_numeric = isinstance(column, NumberColumn)
            about_values += check_numbers(table, found, schema, mapping) if is_numeric else coding.levels(found)
            about_values += _ambiguous_markers(table, column.name, found.own, mapping)
            about_values += _na_as_level(found, mapping)
    asked = {finding.column for finding in about_values if finding.is_serious}
    about_values += [finding for finding in check_hints(table, schema, mapping) if finding.column not in asked]
    # A suggestion for a guessed column becomes safe only after the guess is confirmed.
    findings += [replace(one, is_safe=False) if one.column in lost else one for one in about_values]
    findings.sort(key=lambda finding: not finding.is_serious)
    return Checked(tuple(findings), rows, unlabelled)


def _check_outcomes(table: Table, schema: Schema, mapping: ColumnMapping) -> Iterator[Finding]:
    """Refuse a numeric target or survival time without values, and negative times."""
    for column in schema.outcome_columns:
        found = translated(table, column, mapping)
        if found.own is not None and np.isnan(found.values).all():
            text = f"has no usable number: name the right column with {mapping_line('column', column.name, '…')}"
            yield Finding(column.name, text, is_serious=True)
        elif column is schema.time and (negative := int((found.values < 0).sum())):
            text = f"is a survival time, but is negative in {rows_text(negative)}: correct the values, or list them as"
            own = mapping.column.get(column.name, column.name)
            yield Finding(column.name, f"{text} {mapping_line('missing', own, ['…'])}", is_serious=True)


def _ambiguous_markers(table: Table, name: str, own: Column, mapping: ColumnMapping) -> Iterator[Finding]:
    if counts := Counter(unread_cells(table, own, mapping, ambiguous=True).values()):
        line = mapping_line("value", name, "…", next(iter(counts)))
        text = f'has {counts_text(counts)}, which count as missing. Write {line} with a value, or with "" to confirm'
        yield Finding(name, text)


def _na_as_level(found: Translated, mapping: ColumnMapping) -> Iterator[Finding]:
    """Ask whether cells that count as the schema's level NA are R's missing values."""
    column, own = found.column, found.own
    if own is None or not isinstance(column, CategoryColumn) or "NA" not in column.levels:
        return
    rows = int(np.sum(found.values == column.levels.index("NA")))
    if rows and mapping.reading.missing_in(own.name) is None and "NA" not in mapping.value.get(column.name, {}):
        text = (
            f"has NA in {rows_text(rows)}, which the schema lists as a level. If it means missing, write "
            f"{mapping_line('missing', own.name, ['NA'])}; otherwise confirm it with []"
        )
        yield Finding(column.name, text)


def _unused_entries(schema: Schema, mapping: ColumnMapping) -> Iterator[Finding]:
    """Answers about columns that the schema doesn't have: typing errors."""
    names = {schema.target, *(column.name for column in (*schema.columns, *schema.outcome_columns))}
    for key in ("column", "factor", "offset", "value"):
        for name in sorted(getattr(mapping, key).keys() - names):
            text = f"the mapping {key}.{toml_key(name)} refers to a column that is not in the schema: correct the name"
            yield Finding(name, text, is_serious=True)


def _lost_columns(table: Table, schema: Schema, mapping: ColumnMapping) -> tuple[dict[str, str], tuple[str, ...]]:
    """What columns that aren't found by name are probably called here, or "", and the file's columns that are left."""
    levels = tuple({comparable(value) for value in target_values(schema)})
    classes = [CategoryColumn(name=schema.target, levels=levels)] if schema.classes else []
    used, lost = set[str](), list[SchemaColumn]()
    for column in (*classes, *schema.outcome_columns, *schema.columns):
        try:
            own = own_column(table, column.name, mapping)
        except DatasetError:
            if column.name in mapping.column:
                raise
            lost.append(column)
        else:
            used |= {own.name, *operands(own.name)} if own is not None else set()
    free = [own for own in table.columns if own.name not in used and own.name != table.unit]
    wanted = {guessing.name_meaning(column.name) for column in lost}
    free = [own for own in free if not is_identifier(own) or guessing.name_meaning(own.name) in wanted]
    found = guessing.columns(lost, free)
    names = {column.name: found[column.name].name if column.name in found else "" for column in lost}
    used |= set(names.values())
    return names, tuple(own.name for own in table.columns if own.name not in used)


def _about_lost(lost: Mapping[str, str], unused: Sequence[str], schema: Schema) -> Iterator[Finding]:
    for name, own in lost.items():
        line = mapping_line("column", name, own)
        if own:
            is_safe = guessing.name_meaning(own) == guessing.name_meaning(name)
            yield Finding(name, f"is not in the file. Is it {printable(own)}?", (line,), True, is_safe)
        elif name == schema.target or (schema.time is not None and name == schema.time.name):
            need = "training needs the target column" if name == schema.target else "it is the survival time"
            text = f"is not in the file, and {need}: write {mapping_line('column', name, '…')}"
            yield Finding(name, text, is_serious=True)
        elif unused:
            text = (
                f"is not in the file. If another column has it, write {mapping_line('column', name, '…')}, else {line}"
            )
            yield AbsentFinding(name, text, is_serious=True)
        else:
            text = "is not in the file. Should it count as missing in all rows?"
            yield Finding(name, text, (line,), is_serious=True, is_safe=not any(lost.values()))
    if unused and "" in lost.values():
        named = ", ".join(map(printable, unused[:SHOWN_COLUMNS]))
        yield Finding("", f"Columns of the file that are not in the schema: {named}")


def _without_names(table: Table, schema: Schema, mapping: ColumnMapping) -> Finding | None:
    """What to do about a file without a header; None if it has one."""
    places = [f"column {place}" for place in range(1, len(table.columns) + 1)]
    if [own.name for own in table.columns] != places or table.has(schema.columns[0].name):
        return None
    names = [column.name for column in (*schema.columns, schema.time) if column]
    if len(names) + bool(schema.target) != len(places):
        text = f'The file has no header for its {len(places)} columns: write names = ["{names[0]}", …], one for each'
        return Finding("", text, is_serious=True)

    def misfits(order: Sequence[str]) -> int:
        columns = tuple(replace(own, name=name) for own, name in zip(table.columns, order, strict=True))
        found = checked(replace(table, columns=columns), schema, mapping).findings
        return sum(finding.is_serious for finding in found)

    order = names if schema.is_dictionary else min(([*names, schema.target], [schema.target, *names]), key=misfits)
    text = "The file has no header, and has as many columns as the schema. Are these its columns, in this order?"
    return Finding("", text, (f"names = {toml_value(order)}",), is_serious=True)
