"""Tables of several sites in one place, as trials have them: a schema that fits all, and one table parted by site.

Sites of a real network never see each other's rows; one of them drafts, and the others check.
"""

import logging
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import numpy as np

from bflnode.fl.data.samples import DatasetError

from .checks import guessing
from .checks.code_hints import check_hints, with_hints
from .checks.coding import shifted_codes
from .checks.parsing import ensure_parsed
from .draft.draft_options import AUTOMATIC, DraftOptions
from .draft.drafting import MAX_CODES, drafted, drafted_column, drafted_outcome, suspect_remark
from .draft.semantics import is_record_identifier, with_limits
from .schemas.columns import NumberColumn, SchemaColumn, comparable
from .schemas.findings import rows_text
from .schemas.mapping import EMPTY_MAPPING, ColumnMapping, mapping_beside
from .schemas.persons import likely_persons
from .schemas.schema import Schema
from .schemas.schema_text import toml_key
from .schemas.translation import distinct
from .values.cells import is_number
from .values.spread import STRAY_SPREADS
from .values.table import Column, Kind, Table

_log = logging.getLogger(__name__)


def common_schema(
    tables: Sequence[Table],
    target: str,
    cuts: Sequence[float] = (),
    *,
    options: DraftOptions = AUTOMATIC,
    keeps_hints: bool = False,
) -> Schema:
    """A schema with the columns of the largest site, and with the classes, levels and gaps of all.

    Usual numbers are those of the largest site: by them a site is noticed that has another unit. A column with a single
    value at each site is left out: it only says which site that is. A site that contradicts the largest site's hints
    gets a warning. With `keeps_hints`, the schema has them instead, so that the site's own check stops it.

    Raises:
        DatasetError: there is no such target, or it can't be cut into classes.
    """
    tables = [table.in_units(stored=False) for table in tables]
    largest = max(tables, key=lambda table: table.rows)
    wanted, columns, left_out = largest.column(target), list[Column](), dict[str, str]()
    options = options.resolve(largest, target)
    for column in largest.columns:
        is_needed = column is wanted or column.name == options.time or options.is_requested(column.name)
        if not is_needed and (options.columns or column.name in options.exclude):
            continue
        own = [_own(table, column.name) for table in tables]
        if not is_needed and all(len(np.unique(distinct(one)[1])) == 1 for one in own):
            left_out[column.name] = "is constant at each site"
        elif not is_needed and is_record_identifier(column):
            left_out[column.name] = "looks like a record identifier"
        else:
            # Pooling two codings would make both valid. Left out here, the second is reported when its site is checked.
            reference = distinct(column)[0]
            for index, note in other_values(tables, column.name).items():
                _log.warning("%s: %s", tables[index].path, note)
            columns.append(
                _stacked(
                    column.name,
                    [
                        _blank(one.name, table.rows) if _is_recoded(one, reference) else one
                        for one, table in zip(own, tables, strict=True)
                    ],
                )
            )
    if not options.columns:
        elsewhere = (one.name for table in tables for one in table.columns if not largest.has(one.name))
        left_out |= dict.fromkeys(elsewhere, f"is not in the largest site's table, {largest.path.name}")
    # Equal identifiers at different sites are different persons.
    indices = [np.unique(likely_persons(table), return_inverse=True)[1] for table in tables]
    units = np.concatenate([own * len(tables) + site for site, own in enumerate(indices, 1)]).astype(np.uint64)
    pooled = replace(largest, columns=tuple(columns), rows=len(units), units=units)
    draft = drafted(pooled, target, cuts, options=replace(options, exclude=()))
    for line in replace(draft, left_out={**left_out, **draft.left_out}).decisions():
        _log.warning("drafted schema: %s", line)
    schema = draft.schema.without_hints()
    usual = (
        _with_usual_numbers(column, largest, [_own(table, column.name) for table in tables])
        for column in schema.columns
    )
    numeric_target, time = (_usual_outcome(column, largest) for column in (schema.numeric_target, schema.time))
    schema = replace(schema, columns=tuple(usual), numeric_target=numeric_target, time=time)
    hinted = with_hints(schema, ensure_parsed(largest, schema, EMPTY_MAPPING))
    if keeps_hints:
        return hinted
    for table in tables:
        _warn_of_other_codes(table, hinted, shares_file=sum(one.path == table.path for one in tables) > 1)
    return schema


def with_pooled_scales(schema: Schema, tables: Sequence[Table]) -> Schema:
    """A common schema whose inputs are standardised by the rows of all sites, which only a simulation can see."""
    tables = [table.in_units(stored=False) for table in tables]
    columns = list(schema.columns)
    for place, column in enumerate(columns):
        if isinstance(column, NumberColumn):
            pooled = drafted_column(_stacked(column.name, [_own(table, column.name) for table in tables]))
            if isinstance(pooled, NumberColumn):
                columns[place] = replace(column, centre=pooled.centre, scale=pooled.scale, transform=pooled.transform)
    return replace(schema, columns=tuple(columns))


def _warn_of_other_codes(table: Table, hinted: Schema, *, shares_file: bool) -> None:
    """The sites of one table share its mapping, which cannot answer for one of them, so the hints stop none."""
    columns = tuple(one for one in hinted.columns if table.has(one.name))
    if not columns or hinted == hinted.without_hints():
        return
    schema, mapping = (
        replace(hinted, columns=columns),
        ColumnMapping(column={} if table.has(hinted.target) else {hinted.target: ""}),
    )
    text = (
        "%s: %s may have other codes than at the largest site: it %s. If they are swapped or shifted here, and not at "
        "the largest site, map them in %s and run this again: %s"
    )
    with suppress(DatasetError):  # an ambiguous column name, which the site's own check reports
        for finding in check_hints(ensure_parsed(table, schema, mapping), schema, mapping):
            evidence = finding.text.partition(". ")[0]
            # A mapping file applies to all sites of one table, so it cannot swap the codes of one.
            file = "its mapping file, with a table for each site," if shares_file else mapping_beside(table.path)
            _log.warning(text, table.path, finding.column, evidence, file, "; ".join(finding.answers))


def parted(table: Table, column: str, *, keep_column: bool = False) -> Mapping[str, Table]:
    """The rows of each site, by its name, and without the column that says it unless `keep_column`.

    Raises:
        DatasetError: there is no such column, or it names fewer than two sites.
    """
    own = table.column(column)
    names, places = distinct(own)
    if len(names) < 2:
        raise DatasetError(f"{table.path}: {own.name} names {len(names)} sites, and two are needed: choose another")
    if lost := int(np.count_nonzero(places < 0)):
        _log.warning("%s: left out: %s without %s", table.path, rows_text(lost), own.name)
    others = replace(table, columns=tuple(other for other in table.columns if keep_column or other is not own))
    return {name: others.rows_where(places == place) for place, name in enumerate(names)}


def _own(table: Table, name: str) -> Column:
    """A site's column, or one of gaps."""
    try:
        return with_limits(table.column(name), table.structure.likely_decimal)
    except DatasetError:
        return _blank(name, table.rows)


def _blank(name: str, rows: int) -> Column:
    return Column(name, Kind.NUMBER, np.full(rows, np.nan))


def other_values(tables: Sequence[Table], name: str, among: Collection[str] | None = None) -> dict[int, str]:
    """By table index, how to map a site's values of a column if it has others than most sites and lacks some of theirs.

    Only a person knows whether "died" at one site is "dead" at another. A tie goes to the largest site. With `among`,
    only these values are compared and quoted.
    """
    allowed = None if among is None else set(map(comparable, among))
    found: dict[int, dict[str, str]] = {}
    for index, table in sorted(enumerate(tables), key=lambda pair: -pair[1].rows):
        texts = distinct(_own(table.in_units(stored=False), name))[0]
        if len(texts) > MAX_CODES and not found:
            return {}
        values = {comparable(text): text for text in texts if allowed is None or comparable(text) in allowed}
        if 0 < len(values) <= MAX_CODES:
            found[index] = values
    counts = Counter(map(frozenset, found.values()))
    usual = max(found.values(), key=lambda values: counts[frozenset(values)], default={})
    count, notes = counts[frozenset(usual)], {}
    for index, values in sorted(found.items()):
        own, lacking = (
            [one[key] for key in sorted(one.keys() - other)] for one, other in ((values, usual), (usual, values))
        )
        if own and lacking:
            notes[index] = (
                f"{name} has {own}, where {f'{count} sites have' if count > 1 else 'the largest site has'} {lacking}. "
                f'If they mean the same, add a line like `value.{toml_key(name)}.{toml_key(own[0])} = "NAME"` for '
                f"each to {mapping_beside(tables[index].path)}, with the other name as NAME, and run this again."
            )
    return notes


def _is_recoded(column: Column, reference: Sequence[str]) -> bool:
    """Whether a site seems to use other codes for the reference's values: 1/2 for 0/1, or Y/N for yes/no."""
    if len(reference) > MAX_CODES:
        return False
    values, known = distinct(column)[0], set(map(comparable, reference))
    unknown = [value for value in values if comparable(value) not in known]
    if len(values) == len(reference) and shifted_codes(values, reference):
        return True
    is_numeric = [all(map(is_number, texts)) for texts in (values, reference)]
    return len(unknown) == len(values) and (
        bool(guessing.values(unknown, reference)) or (len(values) == len(reference) and is_numeric[0] != is_numeric[1])
    )


def _stacked(name: str, columns: Sequence[Column]) -> Column:
    """One column with the rows of all: numbers where all sites that have values have numbers, else texts."""
    found = [distinct(column) for column in columns]
    filled = [column for column, (texts, _) in zip(columns, found, strict=True) if texts]
    if all(column.numbers is not None for column in filled):
        numbers = [
            np.full(len(places), np.nan) if column.numbers is None else column.numbers
            for column, (_, places) in zip(columns, found, strict=True)
        ]
        return Column(name, Kind.NUMBER, np.concatenate(numbers), is_date=any(column.is_date for column in filled))
    cells = [np.array([*texts, None], dtype=object)[places] for texts, places in found]
    return Column(name, Kind.CATEGORY, texts=np.concatenate(cells))


def _usual_outcome(column: NumberColumn | None, largest: Table) -> NumberColumn | None:
    if column is not None:
        with suppress(DatasetError):  # too few values at that site
            return replace(drafted_outcome(largest, column.name, {}, likely_persons(largest)), suspect=column.suspect)
    return column


def _with_usual_numbers(column: SchemaColumn, largest: Table, others: Sequence[Column]) -> SchemaColumn:
    usual = drafted_column(_own(largest, column.name))
    if not isinstance(column, NumberColumn) or not isinstance(usual, NumberColumn):
        return column
    drafts = [column, *map(drafted_column, others)]
    codes = {code for draft in drafts if isinstance(draft, NumberColumn) for code in draft.suspect}
    if usual.centre < usual.scale:
        codes.discard(0.0)
    elif usual.centre > STRAY_SPREADS * usual.scale and any(distinct(own)[0] == ["0"] for own in others):
        codes.add(0.0)
    for code in sorted(codes - set(column.suspect)):
        _log.warning("drafted schema: %s: %s", column.name, suspect_remark(code))
    return replace(usual, suspect=tuple(sorted(codes)), has_indicator=column.has_indicator or bool(codes))
