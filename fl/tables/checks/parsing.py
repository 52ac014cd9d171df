"""Parse a table by its schema, so that no person's rows change how other rows are read.

Differential privacy compares a file with the same file less one person. `reading` infers column types from all rows,
which suits drafting a schema but would let one row change all others. Here the schema gives the types and each cell is
parsed alone. Whatever must still be inferred has to survive the removal of any one person; otherwise the table gets a
serious finding that a line in the answers file settles.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.readers.kinds import CATEGORY_QUESTION, MAX_STRAY
from bflnode.fl.tables.readers.records import shown, summary_word
from bflnode.fl.tables.schemas.columns import (
    DATE,
    CategoryColumn,
    NumberColumn,
    SchemaColumn,
    TargetClass,
    comparable,
    text_of,
)
from bflnode.fl.tables.schemas.derived import can_derive, derive
from bflnode.fl.tables.schemas.findings import Finding, mapping_line
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.persons import unit_keys
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import toml_key, toml_value
from bflnode.fl.tables.schemas.stored_numbers import as_stored
from bflnode.fl.tables.schemas.translation import (
    NOTHING,
    OTHER,
    distinct,
    left_out_rows,
    matching_cells,
    own_column,
    translated_labels,
)
from bflnode.fl.tables.values.cells import Cell, plain
from bflnode.fl.tables.values.numerals import limit_of, number_in
from bflnode.fl.tables.values.raw import IndexedCells, NumericCells, PackedCells
from bflnode.fl.tables.values.table import Column, Kind, Reading, Table, text_column
from bflnode.fl.tables.values.zones import UTC, stated_convention

from .cell_parser import CellParser, Notation, Value, possible_notations
from .notation import NotationInference
from .value_labels import resolve_labels


def parse_table(table: Table, schema: Schema, mapping: ColumnMapping) -> tuple[Table, tuple[Finding, ...]]:
    """Parse the schema's columns, before any row is left out.

    Returns:
        The table with `Table.parsed`, and the questions that must be answered before training.
    """
    table = table.in_units(stored=schema.version == 1)
    entries: dict[str, SchemaColumn | tuple[TargetClass, ...]] = {column.name: column for column in schema.columns}
    if not schema.is_dictionary:
        entries[schema.target] = schema.classes
    entries |= {column.name: column for column in schema.outcome_columns}
    inference = NotationInference(table, mapping.reading)
    parsed, questions = _derive_columns(table, schema, mapping, inference)
    parsers, derived = dict[str, CellParser](), {column.name: column for column in parsed.values()}
    for name, entry in entries.items():
        if name in parsed:
            continue
        try:
            own = own_column(table, name, mapping)
        except DatasetError:
            continue  # `checking` reports columns that are not found.
        if own is None or own.raw is None:
            continue
        renamed, missing = mapping.value.get(name, {}), mapping.reading.missing_in(own.name)
        in_utc = stated_convention(mapping.reading, own.name) == UTC
        parser = parsers[name] = CellParser(entry, renamed, missing, in_utc=in_utc)
        own, about_dates = as_stored(own, entry, [*renamed, *(missing or ())])
        questions += [replace(finding, column=name) for finding in about_dates]
        own = resolve_labels(own, entry, parser, missing)
        if schema.version > 1 and parser.is_number and not parser.is_date:
            own = _with_limits(own, parser, missing or ())
        if parser.is_number and not (parser.is_date or renamed or missing) and _is_parsed(own, inference):
            parsed[name] = own
            if inference.for_prediction and (cell := inference.dependent_cell(own)):
                mark = inference.decimal_mark(own).value
                questions.append(replace(_batch_warning(own.name, cell, "decimal", mark), column=name))
        else:
            parsed[name], found = _parse_column(own, parser, inference)
            if schema.version == 1 and missing != () and _has_numeric_levels_and_other(entry):
                parsed[name], about_texts = _without_rare_texts(name, parsed[name], parser, inference)
                found += about_texts
            questions += [replace(finding, column=name) for finding in found]
    categorical = {parsed[name].name for name, parser in parsers.items() if not parser.is_number}
    doubts = tuple(
        one for one in table.doubts if one.column not in categorical or CATEGORY_QUESTION not in one.question
    )
    table = replace(table, columns=(*table.columns, *derived.values()), parsed=parsed, doubts=doubts)
    questions += close_votes(table)
    if schema.target in parsers or schema.is_dictionary:
        questions += _doubtful_rows(table, schema, mapping, parsers)
    # Several date columns can ask for the same line, which TOML allows only once.
    return table, tuple({finding.answers or finding: finding for finding in questions}.values())


def ensure_parsed(table: Table, schema: Schema, mapping: ColumnMapping) -> Table:
    """Parse a table that comes straight from the reader, with the reader's settings unless the mapping has its own."""
    if table.parsed:
        return table
    reading = table.reading if mapping.reading == Reading() else mapping.reading
    return parse_table(table, schema, replace(mapping, reading=reading))[0]


def _derive_columns(
    table: Table, schema: Schema, mapping: ColumnMapping, inference: NotationInference
) -> tuple[dict[str, Column], list[Finding]]:
    """Evaluate the expressions in the column mapping, and the sources of columns that the table lacks."""
    derived, questions = dict[str, Column](), list[Finding]()

    def days(own: Column) -> NDArray[np.float64]:
        if own.raw is not None:
            missing, convention = mapping.reading.missing_in(own.name), stated_convention(mapping.reading, own.name)
            parser = CellParser(NumberColumn(name=DATE, unit=DATE), {}, missing, in_utc=convention == UTC)
            own, found = _parse_column(own, parser, inference)
            questions.extend(found)
        cells, codes = own.cells()
        return np.array([number_in(str(cell)) for cell in cells])[codes]

    for column in (*schema.columns, *schema.outcome_columns):
        if isinstance(column, NumberColumn) and not table.has(mapping.column.get(column.name, column.name)):
            expression = mapping.column.get(column.name, column.source)
            if can_derive(table, expression):
                derived[column.name] = derive(table, expression, days, mapping.reading)
    return derived, questions


def _with_limits(own: Column, parser: CellParser, missing: Sequence[str]) -> Column:
    """Replace each censored cell by its limit, unless the column mapping names the cell."""
    if not isinstance(own.raw, IndexedCells):
        return own
    cells = list(own.raw.values)
    for place, cell in enumerate(cells):
        limit = limit_of(plain(cell)) if isinstance(cell, str) else ""
        if limit and parser.known(cell) is None and not matching_cells([cell], missing)[0]:
            cells[place] = limit
    return replace(own, raw=IndexedCells(cells, own.raw.codes))


def _has_numeric_levels_and_other(entry: SchemaColumn | tuple[TargetClass, ...]) -> bool:
    if not isinstance(entry, CategoryColumn) or len(entry.levels) < 2:
        return False
    words = [level for level in entry.levels if math.isnan(number_in(level)) or text_of(float(level)) != level]
    return list(map(comparable, words)) == [OTHER]


def _without_rare_texts(
    name: str, own: Column, parser: CellParser, inference: NotationInference
) -> tuple[Column, list[Finding]]:
    """Version 1 takes texts among numeric codes for missing values, not for `other`, up to `MAX_STRAY` of the cells.

    Prediction does so whatever their share: the draft would have listed frequent texts as levels.
    """
    texts, places = distinct(own)
    strays = [at for at, text in enumerate(texts) if math.isnan(number_in(text)) and parser.known(text) is None]
    is_stray, is_filled = np.isin(places, strays), places != NOTHING
    if not strays:
        return own, []
    is_rare = inference.for_prediction or is_stray.sum() <= MAX_STRAY * is_filled.sum()
    person = np.unique(inference.persons, return_inverse=True)[1]
    other_strays, other_cells = (mask.sum() - np.bincount(person, mask) for mask in (is_stray, is_filled))
    questions = []
    if ((other_strays > 0) & ((other_strays <= MAX_STRAY * other_cells) != is_rare)).any():
        text = f"has texts such as {shown([texts[strays[0]]])} whose meaning depends on a single other row or person."
        lines = tuple(mapping_line("value", name, "" if is_rare else OTHER, texts[at]) for at in strays)
        questions.append(Finding(own.name, f"{text} Are they {'missing' if is_rare else OTHER}?", lines, True))
    kept = _column(own, [*texts, None]).take(np.where(is_stray & is_rare, NOTHING, places))
    return kept, questions


def _is_parsed(own: Column, inference: NotationInference) -> bool:
    """Whether the numbers that were read in bulk are those that parsing each cell would give."""
    if not isinstance(own.raw, PackedCells):
        return isinstance(own.raw, NumericCells)
    if own.raw.mark and ((mark := inference.decimal_mark(own)).without or mark.value != own.raw.mark):
        return False
    return own.raw.is_simple()


def _parse_column(own: Column, parser: CellParser, inference: NotationInference) -> tuple[Column, list[Finding]]:
    cells, codes = own.cells()
    inferred = inference.open_settings(own)
    notation = Notation(**{setting: found.value for setting, found in inferred.items()})
    values = [parser.parse(cell, notation) for cell in cells]
    questions = []
    for setting, found in inferred.items():
        if inference.for_prediction:
            if (alone := inference.without_other_rows(own, setting)) is not None:
                questions += _compare_alone(own.name, cells, values, parser, notation, setting=setting, alone=alone)
            continue
        for option in sorted(set(found.without.values())):
            other = replace(notation, **{setting: option})
            differs = np.array([parser.parse(cell, other) != value for cell, value in zip(cells, values, strict=True)])
            affected = inference.persons[differs[codes]]
            if any(result == option and (affected != person).any() for person, result in found.without.items()):
                questions.append(_question(own.name, shown([cells[int(differs.argmax())]]), setting, found.value))
    if parser.is_number:
        # Other texts are missing values in any case. They are kept for `checking` if the column is mostly text.
        values = [
            None
            if isinstance(value, str)
            and parser.known(value) is None
            and (own.numbers is not None or not math.isnan(number_in(value)))
            else value
            for value in values
        ]
    return _column(own, values).take(codes), questions


def _compare_alone(
    name: str,
    cells: Sequence[Cell],
    values: list[Value],
    parser: CellParser,
    notation: Notation,
    *,
    setting: str,
    alone: Callable[[Cell], str],
) -> list[Finding]:
    """Warn of cells to predict from that only the other rows make unambiguous, and complete `values` in place.

    A date such as 12/25/2024 has one reading, so it gets that value whatever order the other dates have.
    """
    chosen, dependent = getattr(notation, setting), list[Cell]()
    for place, cell in enumerate(cells):
        if (option := alone(cell)) in ("", chosen):
            continue
        value = parser.parse(cell, replace(notation, **{setting: option}))
        if setting == "day_first" and not isinstance(values[place], float):
            values[place] = value
        elif value != values[place]:
            dependent.append(cell)
    return [_batch_warning(name, cell, setting, chosen) for cell in dependent[:1]]


def _batch_warning(name: str, example: Cell, setting: str, value: str) -> Finding:
    question, line = _setting_question(name, setting, value)
    text = (
        f"has values such as {shown([example])}, which are read in the notation of the other rows. {question} To "
        "read them alike in every batch, the column mapping file needs this line:"
    )
    return Finding(name, text, (line,))


def _question(name: str, example: str, setting: str, value: str) -> Finding:
    question, line = _setting_question(name, setting, value)
    text = f"has values such as {example} whose meaning depends on a single other row or person. {question}"
    return Finding(name, text, (line,), is_serious=True)


def _setting_question(name: str, setting: str, value: str) -> tuple[str, str]:
    """The question whether a notation is right, and the mapping line that confirms it."""
    return {
        "decimal": (f"Is the decimal mark {value!r}?", f"decimal_in.{toml_key(name)} = {toml_value(value)}"),
        "day_first": (f"Does the {'day' if value == 'true' else 'month'} come first?", f"day_first = {value}"),
        "suffix": (f"Do only numbers in {value!r} count?", f"suffix.{toml_key(name)} = {toml_value(value)}"),
    }[setting]


def _column(own: Column, values: Sequence[Value]) -> Column:
    """Store parsed values; `translation` treats a number and its text alike."""
    if not any(isinstance(value, str) for value in values):
        return Column(own.name, Kind.NUMBER, np.array(values, dtype=np.float64), is_date=own.is_date)
    texts = [text_of(value) if isinstance(value, float) else value for value in values]
    codes = np.arange(len(texts), dtype=np.min_scalar_type(len(texts)))
    return replace(text_column(own.name, np.array(texts, dtype=np.object_), codes), is_date=own.is_date)


def close_votes(table: Table) -> Iterator[Finding]:
    """Ask about a separator, quoting or sheet that one person's rows could overturn."""
    for vote in table.structure.votes:
        if vote.margin > np.unique(unit_keys(table.units, table.rows), return_counts=True)[1].max():
            continue
        text = f"The choice of the {vote.setting} depends on a single row or person. Is it {vote.value!r}?"
        yield Finding("", text, (f"{vote.setting} = {toml_value(vote.value)}",), is_serious=True)


def _doubtful_rows(
    table: Table, schema: Schema, mapping: ColumnMapping, parsers: Mapping[str, CellParser]
) -> Iterator[Finding]:
    """Ask if the search for titles, totals and footers disagrees with a rule that looks at one row only.

    The rule: a row with a class is a record, unless it starts with a word such as "Total" that is not a level. With a
    data dictionary, a valid value in any column takes the place of the class.
    """
    structure = table.structure
    if not structure.skipped and not structure.summaries:
        return

    def is_summary(word: str) -> bool:
        return bool(word) and all(parser.known(word) is None for parser in parsers.values())

    def is_valid(name: str, cells: Sequence[Cell]) -> bool:
        own, parser = table.parsed[name], parsers[name]
        if (place := structure.places.get(own.name, len(cells))) >= len(cells):
            return False
        values = [parser.parse(cells[place], one) for one in possible_notations(cells[place])]
        if schema.is_dictionary:
            return any(isinstance(one, float) or (one is not None and parser.known(one)) for one in values)
        alone = replace(table, parsed={name: _column(own, values)})
        return bool((translated_labels(alone, schema, mapping)[0] != NOTHING).any())

    deciding = list(parsers) if schema.is_dictionary else [schema.target]
    doubtful = [
        (number, cells)
        for number, cells in structure.skipped
        if not is_summary(summary_word(cells)) and any(is_valid(name, cells) for name in deciding)
    ]
    is_used = (translated_labels(table, schema, mapping)[0] != NOTHING) & ~left_out_rows(table, mapping)
    doubtful += [
        row for index, row in structure.summaries.items() if is_used[index] and is_summary(summary_word(row[1]))
    ]
    if doubtful:
        number, cells = doubtful[0]
        content = "values" if schema.is_dictionary else "a class"
        text = (
            f"Row {number} ({shown(cells)}) has {content}, but looks like a title, total or footer. Write "
            "keep_all_rows = true, and remove rows that are not records with leave_out or from the file"
        )
        yield Finding("", text, is_serious=True)
