"""Detect shifted and swapped codes that are all valid under the schema.

A draft records two coarse facts about its table, `codes` and `rises_with`, and other sites are compared with them.
Class frequencies are no evidence of a swap, because label skew is normal; reversed associations are. A hint can only
stop a table, and never changes how a row is encoded.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Labels
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn, text_of
from bflnode.fl.tables.schemas.findings import SHOWN_VALUES, Finding, mapping_line
from bflnode.fl.tables.schemas.mapping import NOTHING_ANSWERED, Answers
from bflnode.fl.tables.schemas.persons import likely_persons
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import NOTHING, distinct, own_column, translated, translated_labels
from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.table import MIN_PERSONS, Table

MAX_CODE = 12
"""Integers from 0 or 1 up to this may be codes, such as months or the points of a rating scale."""

COMMON_SHARE, MIN_SITE_PERSONS = 0.2, 40
"""A code with this frequency is absent from so many persons by chance once in 7,500 times."""

MIN_CORRELATION = 0.15
"""A weaker rank correlation with the target can have either sign, depending on the population."""

DRAFT_Z, SITE_Z = 5.0, 3.0
"""Standard errors from zero at which a draft records a correlation, and at which a site's correlation counts."""

_CONFIRM = "Check your codebook and map every code, even one that keeps its meaning."


def with_hints(schema: Schema, table: Table) -> Schema:
    """Return the schema with the hints that one site's table supports."""
    rows = _first_rows(table)
    labels = translated_labels(table, schema, NOTHING_ANSWERED)[0][rows]
    is_target_coded = len(_target_codes(table, schema, NOTHING_ANSWERED)) == 2
    columns = []
    for column in schema.columns:
        numbers = _numbers(table, column, NOTHING_ANSWERED)[rows]
        is_useful = len(schema.classes) == 2 and (is_target_coded or len(_codes(numbers)) == 2)
        sign = _direction(numbers, labels, DRAFT_Z) if is_useful else 0
        rises_with = schema.class_names[sign > 0] if sign else ""
        columns.append(replace(column, codes=_code_range(column, numbers), rises_with=rises_with))
    return replace(schema, columns=tuple(columns))


def check_hints(table: Table, schema: Schema, answers: Answers) -> Iterator[Finding]:
    """Compare a table with the hints. Rows to predict may be any selection of patients, so they only get warnings."""
    hinted = [column for column in schema.columns if column.codes or column.rises_with]
    if not hinted:
        return
    rows, is_training = _first_rows(table), answers.column.get(schema.target) != ""
    labels = translated_labels(table, schema, answers)[0][rows] if is_training and len(schema.classes) == 2 else None
    opposed, agreeing = dict[str, list[int]](), 0
    for column in hinted:
        numbers = _numbers(table, column, answers)[rows]
        if shift := _shift(column, numbers):
            meant = {code: code - shift for code in _codes(numbers)}
            text = (
                f"has codes from {min(meant)} to {max(meant)} here, but they start at {column.codes[0]} in the schema."
            )
            for finding in _question(table, column.name, f"{text} {_CONFIRM} Are they shifted?", meant, answers):
                yield replace(finding, is_serious=is_training)
        elif labels is not None and column.rises_with in schema.class_names:
            sign = _direction(numbers, labels, SITE_Z)
            if sign and schema.class_names[sign > 0] != column.rises_with:
                opposed[column.name] = _codes(numbers)
            elif sign:
                agreeing += 1
    if not opposed:
        return
    # A single reversed binary input is as likely to be swapped itself.
    is_one_binary = [len(codes) for codes in opposed.values()] == [2]
    is_target_suspect = not (is_one_binary or agreeing) and schema.target not in answers.value
    suspects = {name: (codes, schema.target) for name, codes in opposed.items()}
    if is_target_suspect and len(codes := _target_codes(table, schema, answers)) == 2:
        suspects = {schema.target: (codes, ", ".join(list(opposed)[:SHOWN_VALUES]))}
    for name, (codes, others) in suspects.items():
        if len(codes) == 2:
            text = f"correlates with {others} in the opposite direction to the schema's `rises_with`. {_CONFIRM}"
            text += f" Check {schema.target} too." * (is_one_binary and not agreeing)
            meant = dict(zip(codes, reversed(codes), strict=True))
            yield from _question(table, name, f"{text} Are its codes swapped?", meant, answers)


def _question(table: Table, name: str, text: str, meant: Mapping[int, int], answers: Answers) -> Iterator[Finding]:
    """Ask about the codes that the site has in its file, unless it has mapped or converted them."""
    own = own_column(table, name, answers)
    if own is None or name in answers.factor or name in answers.offset:
        return
    unmapped = set(distinct(own)[0]) - answers.value.get(name, {}).keys()
    lines = [mapping_line("value", name, str(new), str(old)) for old, new in meant.items() if str(old) in unmapped]
    if lines:
        yield Finding(name, text, tuple(lines), is_serious=True)


def _first_rows(table: Table) -> NDArray[np.intp]:
    """One row per person: repeated visits are not independent evidence."""
    return np.unique(likely_persons(table), return_index=True)[1]


def _numbers(table: Table, column: SchemaColumn, answers: Answers) -> NDArray[np.float64]:
    """Each row's number or numeric level; NaN for words and suspected missing value codes."""
    values = translated(table, column, answers).values
    if isinstance(column, NumberColumn):
        return np.where(np.isin(values, column.suspect), np.nan, values)
    levels = np.array([*map(number_in, column.levels), np.nan])
    return levels[np.nan_to_num(values, nan=NOTHING).astype(np.int64)]


def _codes(numbers: NDArray[np.float64]) -> list[int]:
    """The distinct values in ascending order, if all are small integers."""
    known = numbers[~np.isnan(numbers)]
    if (np.abs(known) > MAX_CODE + 1).any() or (known % 1).any():
        return []
    return [int(code) for code in np.unique(known)]


def _target_codes(table: Table, schema: Schema, answers: Answers) -> list[int]:
    own = own_column(table, schema.target, answers)
    if own is None or len(schema.classes) != 2:
        return []
    texts, places = distinct(own)
    used = np.unique(places[translated_labels(table, schema, answers)[0] != NOTHING])
    return _codes(np.array([number_in(texts[place]) for place in used]))


def _code_range(column: SchemaColumn, numbers: NDArray[np.float64]) -> tuple[int, ...]:
    codes = _codes(numbers)
    if len(codes) < 2 or codes[0] not in (0, 1) or codes[-1] > MAX_CODE:
        return ()
    lowest, highest, known = np.sum(numbers == codes[0]), np.sum(numbers == codes[-1]), np.sum(~np.isnan(numbers))
    if isinstance(column, CategoryColumn) and (
        codes[0] or "2" not in column.levels or lowest < COMMON_SHARE * max(known, MIN_SITE_PERSONS)
    ):
        return ()
    return (codes[0], codes[-1]) if min(lowest, highest) >= MIN_PERSONS else ()


def _shift(column: SchemaColumn, numbers: NDArray[np.float64]) -> int:
    """Return 1 if the site seems to count from 1 instead of 0, -1 for the reverse, and otherwise 0."""
    codes = _codes(numbers) if column.codes else []
    if len(codes) < 2 or {codes[0], column.codes[0]} != {0, 1}:
        return 0
    shift = codes[0] - column.codes[0]
    if isinstance(column, CategoryColumn):
        is_valid = all(text_of(code - shift) in column.levels for code in codes)
        return shift if is_valid and np.sum(~np.isnan(numbers)) >= MIN_SITE_PERSONS else 0
    outside = np.sum((numbers < column.codes[0]) | (numbers > column.codes[1]))
    return shift if codes[-1] == column.codes[1] + shift and outside >= MIN_PERSONS else 0


def _direction(numbers: NDArray[np.float64], labels: Labels, min_z: float) -> int:
    """The sign of Spearman's correlation with a binary label; 0 if it is weak, or if few persons decide it."""
    is_known = ~np.isnan(numbers) & (labels != NOTHING)
    _, places, counts = np.unique(numbers[is_known], return_inverse=True, return_counts=True)
    labels = labels[is_known]
    if min(len(labels) - counts.max(initial=0), *np.bincount(labels, minlength=2)) < MIN_PERSONS:
        return 0
    correlation = float(np.corrcoef((counts.cumsum() - counts / 2)[places], labels)[0, 1])
    return int(np.sign(correlation)) if abs(correlation) >= max(MIN_CORRELATION, min_z / math.sqrt(len(labels))) else 0
