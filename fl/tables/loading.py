"""Loads a site's table for training: reads the file, validates it against the schema, and encodes it."""

import logging
import shlex
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.duplicate_rows import repeats_warning
from bflnode.fl.data.samples import DatasetError, LabelledData
from bflnode.fl.support.progress import Progress, silent

from .checks import time_zones
from .checks.checking import Checked, checked
from .checks.kept_values import NO_FILTER, FilterRecord, filter_record
from .checks.mapped_cells import anonymous_filters, match_cells, without_cells
from .checks.parsing import parse_table
from .checks.questions import log_questions
from .checks.rules import check_column_rules, check_row_rules
from .draft.draft_options import AUTOMATIC, DraftOptions
from .draft.drafting import DRAFT_WARNING, Draft, drafted
from .draft.mapped_values import value_mapping, with_mapped_names, with_mapped_values
from .encoding import encoded
from .mapping_file import (
    for_later_table,
    known_columns,
    load_mapping,
    stored_entries,
    used_time_columns,
    with_stored_filters,
    without_columns,
)
from .prediction_rows import MisfitError
from .readers.limits import MAX_DRAFT_COLUMNS
from .readers.reading import SharedRead
from .schemas.findings import (
    Finding,
    RecodedFinding,
    UnlistedFinding,
    UnmatchedFinding,
)
from .schemas.mapping import NO_UNIT, ColumnMapping, mapping_beside, parse_mapping
from .schemas.persons import BLANK, find_unit, found_unit_note, hash_identifiers
from .schemas.schema import Schema
from .schemas.schema_text import toml_key
from .schemas.stored_mapping import StoredMapping, with_lines, with_no_unit
from .schemas.translation import NOTHING, left_out_rows, translated_labels, without_left_out
from .values.table import Table, name_key

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class TableOptions:
    """What is known about a table besides its file.

    Attributes:
        schema: of the network; None drafts one from the file.
        target: the column to predict, by its name in the file; needed without a schema.
        answers: the column mapping file, or a dataset's stored mapping; None takes the file beside the data, if any.
        unit: the column that identifies the person (the privacy unit), or `NO_UNIT`. Empty takes `unit` from the
            column mapping, or else from `find_unit`.
        finds_unit: False for data that no task trains on, whose persons only the options and the mapping name.
        draft: how to draft the schema if there is none.
        schema_file: the file that has the schema, for advised commands; None if it is unknown.
        unoffered: columns left out of a data dictionary or a draft, which the column mapping may still name.
        excluded: columns that the owner excludes and the schema lacks. The file must have them, and none is read.
        stored: for data that a trained model is evaluated on, the mapping of the site's dataset. As in `load_rows`, it
            applies where `answers` say nothing, but here with its `leave_out` rules.
        shared_read: may already hold the table.
        accepts_unlisted: given the finding's text, whether the owner counts values that the schema does not list as
            `other`. It comes from commands that have `--accept-unlisted`; None refuses such a table.
        withdrawn_rows: marks the rows that the caller will leave out, whose unlisted values need no answer.
        _review: asks the owner about a table that would be refused, and returns the options with the answers.
    """

    schema: Schema | None = None
    target: str = ""
    answers: Path | StoredMapping | None = None
    unit: str = ""
    finds_unit: bool = True
    draft: DraftOptions = AUTOMATIC
    schema_file: Path | None = field(default=None, compare=False)
    unoffered: Container[str] = ()
    excluded: tuple[str, ...] = field(default=(), kw_only=True)
    stored: bytes = field(default=b"", kw_only=True, repr=False)
    shared_read: SharedRead | None = field(default=None, compare=False, repr=False)
    accepts_unlisted: Callable[[str], bool] | None = field(default=None, compare=False, repr=False)
    withdrawn_rows: Callable[[Table], list[bool]] | None = field(default=None, compare=False, repr=False)
    _review: "Callable[[Path, TableOptions], TableOptions] | None" = field(default=None, compare=False, repr=False)


UNKNOWN = TableOptions()


@dataclass(frozen=True, slots=True)
class SiteTable:
    """A site's file, read as its answers say.

    Attributes:
        table: what it holds, without the rows that the answers leave out.
        left_out: how many these are.
        answers: what the site says about it.
        answers_text: the file of these; empty if there is none.
        findings: warnings and questions about the answers, the privacy unit and the way the file was read.
        mapped_cells: `LabelledData.mapped_cells` for the rows of `table`, if it was read with a schema.
        is_unit_found: whether `find_unit` has chosen the table's privacy unit.
        record: of the `leave_out` rules.
        anonymous_filters: the columns of the `leave_out` rules whose values identify nobody.
    """

    table: Table
    left_out: int
    answers: ColumnMapping
    answers_text: bytes
    findings: tuple[Finding, ...] = ()
    mapped_cells: NDArray[np.uint32] | None = field(default=None, compare=False, repr=False)
    is_unit_found: bool = False
    record: FilterRecord = NO_FILTER
    anonymous_filters: tuple[str, ...] = ()

    def check(self, schema: Schema) -> Checked:
        """Validate the table against the schema with which it was read, including the findings from reading."""
        result = checked(self.table, schema, self.answers)
        findings = sorted([*self.findings, *result.findings], key=lambda finding: not finding.is_serious)
        return replace(result, findings=tuple(findings))


@dataclass(frozen=True, slots=True)
class SiteData:
    """The rows of a site's file that have a class.

    Attributes:
        data: encoded.
        schema: by which.
        answers_text: the site's file of answers; empty if there is none.
        unit: the column that identifies the person; empty if each row is its own privacy unit.
        dropped: the number of rows without a usable target.
        record: of the `leave_out` rules.
    """

    data: LabelledData
    schema: Schema
    answers_text: bytes
    unit: str = ""
    dropped: int = 0
    record: FilterRecord = NO_FILTER


def read_site(path: Path, options: TableOptions = UNKNOWN, progress: Progress = silent) -> SiteTable:
    """Read a site's file.

    Raises:
        DatasetError: it can't be read, or there is something wrong with the answers.
    """
    return _select_rows(_read_whole(path, options, progress), options.schema)


def draft_site(
    path: Path,
    options: TableOptions,
    cuts: Sequence[float] = (),
    names: Sequence[str] = (),
    progress: Progress = silent,
) -> tuple[SiteTable, Draft]:
    """Draft a schema for `options.target`, and parse the table by it; `cuts` and `names` are as in `drafted`.

    Raises:
        DatasetError: the file cannot be read, or has no usable target or input.
    """
    return _draft(_read_whole(path, options, progress, is_for_draft=True), options, cuts, names)


def draft_as_mapped(
    path: Path, options: TableOptions, cuts: Sequence[float] = (), progress: Progress = silent
) -> tuple[Table, Draft, DraftOptions]:
    """As `draft_site`, but with the names of the column mapping, so that the table can be read by both.

    The options may name a renamed column either way. The returned table and options have the new names.
    """
    site = _read_whole(path, options, progress, is_for_draft=True)
    if not site.answers.column:
        site, draft = _draft(site, options, cuts)
        return site.table, draft, options.draft
    table = with_mapped_names(without_left_out(site.table, site.answers), site.answers)
    renamed = {name_key(own): name for name, own in site.answers.column.items() if own and not table.has(own)}

    def mapped(name: str) -> str:
        return renamed.get(name_key(name), name)

    table = with_mapped_values(replace(table, unit=mapped(table.unit)), site.answers.value)
    lists: dict[str, Any] = {
        key: tuple(map(mapped, getattr(options.draft, key))) for key in ("columns", "exclude", "numeric", "categorical")
    }
    how = replace(options.draft, time=mapped(options.draft.time), **lists)
    return table, drafted(table, mapped(options.target), cuts, options=how), how


def _draft(
    site: SiteTable, options: TableOptions, cuts: Sequence[float] = (), names: Sequence[str] = ()
) -> tuple[SiteTable, Draft]:
    values = value_mapping(site.table, site.answers)
    try:
        table = with_mapped_values(without_left_out(site.table, site.answers), values)
        draft = drafted(table, options.target, cuts, names, options=options.draft)
    except DatasetError as error:
        raise DatasetError(_with_doubts(str(error), site.table)) from error
    own = replace(site.answers, column={}, factor={}, offset={}, value=values)
    if own != site.answers:
        text = "%s: the mapping's renamed columns, factors and offsets do not change the drafted schema itself"
        _log.warning(text, site.table.path)
    own = without_columns(own, values.keys() - set(known_columns(draft.schema, own)))
    return _select_rows(replace(site, answers=own), draft.schema), draft


def _read_whole(path: Path, options: TableOptions, progress: Progress, *, is_for_draft: bool = False) -> SiteTable:
    """Read the answers and all rows, with the hashes of the privacy unit."""
    place = options.answers or mapping_beside(path)
    text, mapping = load_mapping(place, is_needed=options.answers is not None)
    if options.schema is not None:
        mapping = without_columns(mapping, options.unoffered)
    if options.schema is not None and options.target:
        if options.schema.is_dictionary:
            raise DatasetError("a data dictionary has no target, because each task names its own: omit --outcome")
        mapping = replace(mapping, column={**mapping.column, options.schema.target: options.target})
    earlier, own = None, mapping
    if options.schema is not None and options.stored:
        earlier, own = stored_entries(options.stored, mapping, options.schema)
        mapping = own.after(earlier)
    if options.schema is None:
        reading = replace(mapping.reading, max_columns=MAX_DRAFT_COLUMNS, stored_units=False if is_for_draft else None)
    else:
        reading = replace(mapping.reading, stored_units=options.schema.version == 1)
    reading = replace(reading, known_names=known_columns(options.schema, mapping, options.unit, options.target))
    whole = (options.shared_read or SharedRead(progress)).second(path, reading)
    if earlier is not None:
        mapping = with_stored_filters(own.after(for_later_table(earlier, whole)), options.stored, whole)
    if options.schema is not None:
        _check_excluded(whole, options.schema, mapping, options.excluded)
    stated = options.unit or mapping.unit
    drafted_inputs = (*options.draft.columns, *options.draft.numeric, *options.draft.categorical)
    unit = stated or (find_unit(whole, (*reading.known_names, *drafted_inputs)) if options.finds_unit else "")
    if unit == NO_UNIT:
        whole, text = replace(whole, is_by_row=True), with_no_unit(text)
    elif unit:
        try:
            column = whole.column(unit)
        except DatasetError as error:
            raise DatasetError(_with_doubts(f"{error}. Correct --unit, or `unit` in {place}", whole)) from error
        units = hash_identifiers(column, mapping.reading.missing_in(column.name) or ())
        whole = replace(whole, unit=column.name, units=units)
    return SiteTable(whole, 0, mapping, text, is_unit_found=bool(unit and not stated))


def _check_excluded(table: Table, schema: Schema, mapping: ColumnMapping, excluded: Sequence[str]) -> None:
    """Refuse to exclude a column that the file lacks, or that is read under one of the schema's names."""
    names = filter(None, (schema.target, *(column.name for column in schema.columns)))
    read_as = {table.column(own).name: name for name in names if table.has(own := mapping.column.get(name, name))}
    for name in excluded:
        if not table.has(name):
            raise DatasetError(f"neither the schema nor {table.path} has a column {name!r}: correct --exclude")
        if other := read_as.get(table.column(name).name):
            raise DatasetError(f"column {name!r} is imported as {other}: give that name to --exclude")


def _with_doubts(message: str, table: Table) -> str:
    """A table that was misread as a whole lacks a column for that reason."""
    doubts = [f"{doubt.question} {doubt.remedy}" for doubt in table.doubts if doubt.column is None]
    return ". ".join([message, *doubts])


def _select_rows(site: SiteTable, schema: Schema | None) -> SiteTable:
    """Parse the whole table by the schema, if there is one, and apply `leave_out`."""
    whole, mapping = site.table, site.answers
    findings = [*check_row_rules(whole, mapping)]
    if schema is not None:
        whole, questions = parse_table(whole, schema, mapping)
        findings += [*questions, *check_column_rules(whole, schema, mapping)]
    used = without_left_out(whole, mapping)
    findings += check_privacy_unit(used, schema, mapping, is_found=site.is_unit_found)
    if schema is not None:
        findings += time_zones.check_for_training(used_time_columns(used, schema, mapping), mapping.reading)
    cells = None if schema is None else match_cells(whole, mapping)
    if cells is not None:
        cells = cells[~left_out_rows(whole, mapping)]
    site = replace(site, record=filter_record(whole, mapping))
    site = replace(site, anonymous_filters=tuple(anonymous_filters(whole, mapping)))
    return replace(site, table=used, left_out=whole.rows - used.rows, findings=tuple(findings), mapped_cells=cells)


def check_privacy_unit(
    table: Table, schema: Schema | None, mapping: ColumnMapping, *, is_found: bool
) -> Iterator[Finding]:
    """Report a privacy unit from `find_unit`, missing identifiers, and a unit that is also an input or the target."""
    if table.units is None:
        return
    if is_found:
        yield Finding("", found_unit_note(table))
    otherwise = f". If it does not identify the person, give --unit {NO_UNIT}" * is_found
    is_blank = table.units == BLANK
    if schema is not None and schema.target in table.parsed:
        is_blank &= translated_labels(table, schema, mapping)[0] != NOTHING
    for name, column in table.parsed.items():
        if column.name != table.unit:
            continue
        text = f'is the privacy unit and cannot be an input: name another --unit, or write column.{toml_key(name)} = ""'
        if schema is not None and name == schema.target:
            text = "is the target and cannot be the privacy unit: give --unit the column that identifies the person"
        yield Finding(name, text + otherwise, is_serious=True)
    if is_blank.any():
        text = f"is the privacy unit, but is missing in {is_blank.sum()} of {table.rows} rows: fill it in"
        yield Finding(
            table.unit, f'{text}, or write leave_out.{toml_key(table.unit)} = [""]{otherwise}', is_serious=True
        )


def load_table(path: Path, options: TableOptions, progress: Progress = silent) -> SiteData:
    """Read a site's file as data to learn from.

    Raises:
        DatasetError: it can't be read or doesn't fit the schema; says what to do.
    """
    if options.schema is None and not options.target:
        raise DatasetError(f"{path}: give the network's --schema, or without one the column to predict as --outcome")
    site, schema = _read_whole(path, options, progress, is_for_draft=True), options.schema
    if schema is None:
        site, draft = _draft(site, options)
        schema = draft.schema
        for line in (*draft.decisions(), DRAFT_WARNING):
            _log.warning("%s: %s", path, line)
        findings = site.check(schema).findings
    else:
        site, findings = _with_accepted_values(site, schema, options)
        if options._review is not None and any(finding.is_serious for finding in findings):
            site = read_site(path, options._review(path, options), progress)
            findings = site.check(schema).findings
    if isinstance(options.answers, StoredMapping):
        if recoded := next((one for one in findings if isinstance(one, RecodedFinding)), None):
            raise DatasetError(f"{path}: {recoded.column} {recoded.text}")
        findings += tuple(_ignored_columns(site, schema))
    serious = [finding for finding in findings if finding.is_serious]
    if serious and options.stored:  # `data check` lacks the stored mapping, so its answers would override correct ones
        advice = f"review these suggestions and write the correct ones into {mapping_beside(path)}"
        raise MisfitError(f"{path} does not match the model's schema: {advice}", tuple(serious))
    if serious:
        raise DatasetError(_refusal(path, options, serious))
    log_questions(site.table, findings)
    times = used_time_columns(site.table, schema, site.answers)
    conventions = list(time_zones.applied_conventions(site.table, times, site.answers.reading))
    site = replace(site, answers_text=with_lines(site.answers_text, conventions))
    data = encoded(site.table, schema, site.answers)
    if warning := repeats_warning(data):
        _log.warning("%s: %s", path, warning)
    labels, unmatched = translated_labels(site.table, schema, site.answers)
    if site.mapped_cells is not None:
        data = replace(data, mapped_cells=site.mapped_cells[labels != NOTHING])
    unlabelled = site.table.rows - len(data)
    if schema.is_dictionary:
        if site.left_out:
            _log.warning("%s: %d rows; left out: %d by the column mapping file", path, len(data), site.left_out)
        stored = without_cells(site.answers_text, kept_filters=site.anonymous_filters)
        return SiteData(data, schema, stored, site.table.unit, 0, site.record)
    reason = f"without {schema.target}{' (empty, or in no class)' * bool(schema.classes)}"
    is_reported = bool(schema.classes) and unlabelled == sum(unmatched.values())  # by the check of the target
    counts = {reason: 0 if is_reported else unlabelled, "by the column mapping file": site.left_out}
    if left_out := ", ".join(f"{count} {reason}" for reason, count in counts.items() if count):
        _log.warning("%s: %d rows; left out: %s", path, len(data), left_out)
    return SiteData(data, schema, site.answers_text, site.table.unit, unlabelled, site.record)


def _with_accepted_values(
    whole: SiteTable, schema: Schema, options: TableOptions
) -> tuple[SiteTable, tuple[Finding, ...]]:
    """Select and check the rows. If only unlisted values stop the table, the owner may count them as `other`."""
    site = _select_rows(whole, schema)
    findings = site.check(schema).findings
    serious, accepts = [one for one in findings if one.is_serious], options.accepts_unlisted
    if not serious or not all(isinstance(one, UnlistedFinding) for one in serious):
        return site, findings
    if not _fits_without_withdrawn(site, schema, options, {one.column for one in serious}) and not (
        accepts and all(accepts(f"{one.column} {one.text}") for one in serious)
    ):
        return site, findings
    lines = [line for one in serious for line in one.answers]
    text = with_lines(whole.answers_text, lines)
    added = parse_mapping("\n".join(lines).encode(), Path("the accepted values"))
    mapping = replace(whole.answers, value=added.after(whole.answers).value)
    site = _select_rows(replace(whole, answers=mapping, answers_text=text), schema)
    return site, site.check(schema).findings


def _fits_without_withdrawn(site: SiteTable, schema: Schema, options: TableOptions, columns: Container[str]) -> bool:
    """Whether only withdrawn people's rows cause findings in these columns. A withdrawal erases their mapped values."""
    if options.withdrawn_rows is None or not (is_withdrawn := np.array(options.withdrawn_rows(site.table))).any():
        return False
    rest = replace(site, table=site.table.rows_where(~is_withdrawn))
    return not is_withdrawn.all() and not any(one.column in columns for one in rest.check(schema).findings)


def _refusal(path: Path, options: TableOptions, serious: Sequence[Finding]) -> str:
    """The first obstacle and the next step. Unlisted values come last, since other answers may change them."""
    first = min(serious, key=lambda one: isinstance(one, UnlistedFinding))
    start, more = f"{path} doesn't fit the schema: {f'{first.column} {first.text}'.strip()}", len(serious) - 1
    if not isinstance(first, UnlistedFinding):
        check = _check_advice(path, options)
        if isinstance(first, UnmatchedFinding):
            start += f" in {options.answers if isinstance(options.answers, Path) else mapping_beside(path)}"
            if options.accepts_unlisted is not None:
                start += ". --accept-unlisted does not cover this, since it would hide another coding"
        elif not first.answers:
            return f"{start} ({check} lists all findings, and names the column mapping file)"
        questions = f"this and {more} more" if more else "this"
        return f"{start} (at a terminal, {check} asks about {questions}, and saves your answers)"
    others = f", and the same for {more} more column{'s' * (more > 1)}" if more else ""
    if options.accepts_unlisted is None:
        return f"{start} To accept that{others}, run {_check_advice(path, options, '--accept-unlisted')}"
    return f"{start} To accept that{others}, repeat the command with --accept-unlisted"


def _ignored_columns(site: SiteTable, schema: Schema) -> Iterator[Finding]:
    """Columns that an earlier export may have lacked. They stay unused, since the mapping may also withhold them."""
    for column in schema.columns:
        if site.answers.column.get(column.name) == "" and site.table.has(column.name):
            rule = f'column.{toml_key(column.name)} = ""'
            yield Finding(column.name, f"is in the file, but counts as missing: the stored column mapping has {rule}")


def _check_advice(path: Path, options: TableOptions, *flags: str) -> str:
    """The command that checks the table with the same options, after one that drafts the schema if there is none."""
    given = {"--answers": options.answers if isinstance(options.answers, Path) else None, "--unit": options.unit}
    kept = [word for option, value in given.items() if value for word in (option, str(value))]
    place = "schema.toml" if options.schema is None else str(options.schema_file or "SCHEMA_FILE")
    check = f"`bflnode data check {shlex.join([str(path), '--schema', place, *kept, *flags])}`"
    if options.schema is not None:
        return check
    draft = [str(path), "--outcome", options.target, *options.draft.arguments(), *kept, "-o", place]
    return f"after `bflnode data schema {shlex.join(draft)}`, {check}"
