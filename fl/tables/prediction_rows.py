"""Loads a table for prediction: validates it against the model's schema, and encodes every row."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.support.progress import Progress, silent

from .checks import time_zones
from .checks.checking import checked
from .checks.guessing import FEW
from .checks.losses import row_notes
from .checks.omitted_cells import NOTE, may_need_omitted_cells, omission_finding
from .checks.parsing import parse_table
from .checks.questions import open_questions
from .checks.rules import check_column_rules
from .encoding import encoded_inputs
from .mapping_file import for_later_table, known_columns, stored_entries, table_mapping, used_time_columns
from .readers.in_memory import MemoryTable
from .readers.reading import read_source
from .schemas.columns import DATE, CategoryColumn, NumberColumn
from .schemas.findings import ConversionFinding, Finding, UnitFinding, WeakUnitFinding, mapping_line
from .schemas.mapping import ColumnMapping
from .schemas.python_values import texts_by_value
from .schemas.schema import Schema
from .schemas.translation import Translated, translated
from .values.table import Table, name_key


class MisfitError(DatasetError):
    """A table doesn't fit the schema, for the reasons in `findings`. `summary` is the message without them."""

    def __init__(self, text: str, findings: tuple[Finding, ...]) -> None:
        super().__init__(text)
        self.summary, self.findings = text, findings
        for finding in findings:  # for programs, whose traceback is all that their person sees
            self.add_note("\n    ".join([f"{finding.column} {finding.text}".strip(), *finding.answers]))

    def __str__(self) -> str:
        reasons = (" ".join([one.column, one.text, *(f"`{line}`" for line in one.answers)]) for one in self.findings)
        return "\n- ".join([self.summary, *map(str.strip, reasons)])


@dataclass(frozen=True, slots=True)
class Rows:
    """All rows of a table, to predict from: a class isn't needed.

    Attributes:
        table: as the file has it.
        columns: those of the schema, with the table's values.
        inputs: (rows, 1, 1, features).
        remarks: what a person should know about them, a sentence each.
        notes: by row index, the values that the model does not see as they are written; most rows have none.
    """

    table: Table
    columns: tuple[Translated, ...]
    inputs: NDArray[np.float32]
    remarks: tuple[str, ...]
    notes: Mapping[int, tuple[str, ...]] = field(default_factory=dict)


def load_rows(
    source: Path | MemoryTable, schema: Schema, stored: bytes = b"", progress: Progress = silent, *, mapping: str = ""
) -> Rows:
    """Read a table to predict from.

    Args:
        source: the table's file, or the table in memory.
        schema: of the model.
        stored: the column mapping of an earlier table of the site; this table's own mapping takes precedence.
        progress: of long reading.
        mapping: TOML text that replaces the mapping file beside the table.

    Raises:
        MisfitError: something must be settled first.
        DatasetError: it can't be read.
    """
    own, place = table_mapping(source, mapping)
    earlier, own = stored_entries(stored, own, schema)
    reading = replace(own.after(earlier).reading, for_prediction=True, stored_units=schema.version == 1)
    if isinstance(source, MemoryTable):
        source = replace(source, spellings=_spellings(schema, own.after(earlier)))
    table = read_source(source, replace(reading, known_names=known_columns(schema, own.after(earlier))), progress)
    site = own.after(for_later_table(earlier, table))
    outcomes = [schema.target, *(column.name for column in schema.outcome_columns)]
    site = replace(site, column={**site.column, **dict.fromkeys(outcomes, "")})
    # Predictions stay at the site, so the privacy questions about guesses that depend on one row need no answer.
    table, questions = parse_table(table, schema, replace(site, leave_out={}))
    table = _with_declared_dates(table, schema)
    # Rows that may be totals or footers get a prediction and a note, but cannot make the table misfit.
    is_record = ~np.isin(np.arange(table.rows), list(table.structure.row_notes))
    records = table.rows_where(is_record) if is_record.any() and not is_record.all() else table
    findings = (*checked(records, schema, site).findings, *check_column_rules(table, schema, own))
    findings = tuple(_confirmed(finding, own) for finding in findings)
    findings += tuple(finding for finding in questions if not finding.is_serious)
    findings += tuple(time_zones.check_for_prediction(used_time_columns(table, schema, site), site.reading))
    findings += tuple(_columns_to_restore(table, schema, site, own, place))
    is_partial = stored.startswith(NOTE.encode()) and may_need_omitted_cells(table, earlier, own)
    omission = (omission_finding(place),) * is_partial
    faults = tuple(finding for finding in findings if finding.is_serious)
    if faults:
        raise MisfitError(
            f"{table.path} does not match the model's schema: review these suggestions and write the correct ones "
            f"into {place}",
            (*faults, *omission),
        )
    columns = tuple(translated(table, column, site) for column in schema.columns)
    remarks = (*table.notes, *open_questions(table, (*omission, *findings)))
    notes = row_notes(table, columns, site, schema.clip)
    doubted = {one.column for one in findings if isinstance(one, UnitFinding) and not isinstance(one, WeakUnitFinding)}
    for found in (one for one in columns if one.column.name in doubted):
        rows = np.flatnonzero(~np.isnan(found.values)).tolist()
        if len(rows) >= FEW:
            notes |= {row: (*notes.get(row, ()), f"{found.column.name} may be in another unit") for row in rows}
    return Rows(table, columns, encoded_inputs(table, schema, site), remarks, dict(sorted(notes.items())))


def _confirmed(finding: Finding, own: ColumnMapping) -> Finding:
    """A conversion that the table's `own` mapping states is applied, even if the values would fit without it."""
    if isinstance(finding, ConversionFinding) and finding.column in {*own.factor, *own.offset}:
        return UnitFinding(finding.column, finding.text)
    return finding


def _columns_to_restore(
    table: Table, schema: Schema, site: ColumnMapping, own: ColumnMapping, place: Path
) -> Iterator[Finding]:
    """Inputs that the table has, but that the model's mapping leaves out. The table's `own` mapping can decide."""
    used = {name_key(name) for name in site.column.values()}
    for name in (column.name for column in schema.columns):
        if site.column.get(name) == "" and name not in own.column and table.has(name) and name_key(name) not in used:
            text = (
                "is in the table, but counts as missing: the model's column mapping has "
                f"{mapping_line('column', name, '')}. If the model has learnt it from other sites, use it by writing "
                f"this into {place}:"
            )
            yield Finding(name, text, (mapping_line("column", name, name),))


def _with_declared_dates(table: Table, schema: Schema) -> Table:
    """Empty and unreadable cells show no type. They must not misfit a date, however many of them a batch has."""
    parsed = dict(table.parsed)
    for column in schema.columns:
        if isinstance(column, NumberColumn) and column.unit == DATE and (own := parsed.get(column.name)):
            numbers = table.column(own.name).numbers
            if numbers is None or np.isnan(numbers).all():
                parsed[column.name] = replace(own, is_date=True)
    return replace(table, parsed=parsed)


def _spellings(schema: Schema, mapping: ColumnMapping) -> dict[str, dict[object, str]]:
    """`MemoryTable.spellings`: a number or boolean is the level that equals it, and among numbers True is 1."""
    found = {}
    for column in schema.columns:
        levels = column.levels if isinstance(column, CategoryColumn) else ("0", "1")
        texts = texts_by_value(levels) | texts_by_value(mapping.value.get(column.name, {}))
        found[column.name] = texts
    return found | {own: found[name] for name, own in mapping.column.items() if name in found}
