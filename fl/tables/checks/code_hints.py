"""Detect shifted and swapped codes that are all valid under the schema.

A draft records two coarse facts about its table, `codes` and `rises_with`, and other sites are compared with them.
Class frequencies are no evidence of a swap, because label skew is normal; reversed associations are. A hint can only
stop a table, and never changes how a row is encoded.

With a target, `rises_with` names a class. In a data dictionary any column with two codes may become the outcome, so
each names one end of another column, its anchor: "high age", "low albumin" or "ward = icu".
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import MAX_CLASS_NAME, Labels
from bflnode.fl.support.bulk import FIRST_ROWS, first_rows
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

MAX_ANCHORS, SEARCH_ROWS = 200, 5000
"""The columns and rows among which a draft looks for an anchor. All rows then confirm it."""

_CONFIRM = "Check your codebook and map every code, even one that keeps its meaning."


def with_hints(schema: Schema, table: Table) -> Schema:
    """Return the schema with the hints that one site's table supports."""
    rows = _first_rows(table)
    labels = translated_labels(table, schema, NOTHING_ANSWERED)[0][rows]
    is_target_coded = len(_target_codes(table, schema, NOTHING_ANSWERED)) == 2
    columns, in_file_order = [], np.sort(rows)  # which is much faster to gather
    for column in schema.columns:
        whole = _numbers(table, column, NOTHING_ANSWERED)
        numbers = whole[in_file_order]
        is_useful = len(schema.classes) == 2 and (is_target_coded or len(_codes(numbers)) == 2)
        sign = _direction(whole[rows], labels, DRAFT_Z) if is_useful else 0
        rises_with = schema.class_names[sign > 0] if sign else ""
        columns.append(replace(column, codes=_code_range(column, numbers), rises_with=rises_with))
    hinted = replace(schema, columns=tuple(columns))
    return _with_anchors(hinted, table, rows) if schema.is_dictionary else hinted


def with_target_hints(schema: Schema, outcome: SchemaColumn) -> Schema:
    """Restate a dictionary's hints about the column `outcome` for the schema in which it is the target."""
    if not isinstance(outcome, CategoryColumn) or len(outcome.levels) != 2:
        return schema
    class_of = {value: one.name for one in schema.classes for value in one.values}
    low, high = (class_of[level] for level in _ascending(outcome))
    classes, columns = dict(zip(_ends(outcome), (low, high), strict=True)), []
    for column in schema.columns:
        rises_with = classes.get(column.rises_with, column.rises_with)
        if outcome.rises_with in _ends(column):
            rises_with = high if outcome.rises_with == _ends(column)[1] else low
        columns.append(replace(column, rises_with=rises_with))
    return replace(schema, columns=tuple(columns))


def _with_anchors(dictionary: Schema, table: Table, rows: NDArray[np.intp]) -> Schema:
    """Give each column with two codes its strongest correlate, preferably one that has no codes to swap itself."""
    anchors = [one for one in dictionary.columns if max(map(len, _ends(one))) <= MAX_CLASS_NAME][:MAX_ANCHORS]
    if not anchors or not len(rows):
        return dictionary
    step = math.ceil(len(rows) / SEARCH_ROWS)
    ranks = np.array([_unit_ranks(_ordered(table, one, NOTHING_ANSWERED)[rows[::step]]) for one in anchors])
    is_coded = np.array([len(_codes(_numbers(table, one, NOTHING_ANSWERED))) == 2 for one in anchors])

    def hint(column: SchemaColumn) -> str:
        whole = _numbers(table, column, NOTHING_ANSWERED)
        if (np.abs(whole[rows[:FIRST_ROWS]]) > MAX_CODE + 1).any() or len(_codes(numbers := whole[rows])) != 2:
            return ""
        strengths = np.abs(ranks @ _unit_ranks(numbers[::step])) * [one is not column for one in anchors]
        for candidates in (strengths * ~is_coded, strengths * is_coded):
            anchor = anchors[candidates.argmax()]
            values = _ordered(table, anchor, NOTHING_ANSWERED)[rows]
            if candidates.any() and (sign := _direction(values, _binary_labels(numbers), DRAFT_Z)):
                return _ends(anchor)[sign > 0]
        return ""

    return replace(dictionary, columns=tuple(replace(one, rises_with=hint(one)) for one in dictionary.columns))


def _check_anchors(table: Table, schema: Schema, answers: Answers, rows: NDArray[np.intp]) -> Iterator[Finding]:
    ends = {end: (one, sign) for one in schema.columns for end, sign in zip(_ends(one), (-1, 1), strict=True)}
    for column in schema.columns:
        if column.rises_with not in ends or column.rises_with in schema.class_names:
            continue
        anchor, sign = ends[column.rises_with]
        numbers, values = _numbers(table, column, answers)[rows], _ordered(table, anchor, answers)[rows]
        if len(codes := _codes(numbers)) == 2 and _direction(values, _binary_labels(numbers), SITE_Z) == -sign:
            is_ambiguous = len(_codes(_numbers(table, anchor, answers))) == 2
            text = _swap_text(anchor.name, also=anchor.name if is_ambiguous else "")
            yield from _question(table, column.name, text, dict(zip(codes, reversed(codes), strict=True)), answers)


def _swap_text(others: str, also: str) -> str:
    text = f"correlates with {others} in the opposite direction to the schema's `rises_with`. {_CONFIRM}"
    return f"{text}{f' Check {also} too.' if also else ''} Are its codes swapped?"


def _ascending(column: CategoryColumn) -> tuple[str, ...]:
    """Two levels by their numbers; words keep their order."""
    first, second = column.levels
    return (second, first) if number_in(first) > number_in(second) else column.levels


def _ends(column: SchemaColumn) -> tuple[str, ...]:
    """The hints that name an anchor's low and high values."""
    if isinstance(column, CategoryColumn) and len(column.levels) == 2:
        return tuple(f"{column.name} = {level}" for level in _ascending(column))
    return f"low {column.name}", f"high {column.name}"


def _ordered(table: Table, column: SchemaColumn, answers: Answers) -> NDArray[np.float64]:
    """Like `_numbers`, but any two levels have the order of `_ends`."""
    if isinstance(column, CategoryColumn) and len(column.levels) == 2:
        places = translated(table, column, answers).values
        return places if _ascending(column) == column.levels else 1 - places
    return _numbers(table, column, answers)


def _binary_labels(numbers: NDArray[np.float64]) -> Labels:
    return np.where(np.isnan(numbers), NOTHING, numbers == np.nanmax(numbers)).astype(np.int64)


def _unit_ranks(numbers: NDArray[np.float64]) -> NDArray[np.float64]:
    """Centred ranks with the L2 norm 1, and 0 for missing values, so that inner products are rank correlations."""
    is_known, ranks = ~np.isnan(numbers), np.zeros(len(numbers))
    _, places, counts = np.unique(numbers[is_known], return_inverse=True, return_counts=True)
    ranks[is_known] = (counts.cumsum() - counts / 2)[places] - len(places) / 2
    return ranks / (float(np.linalg.norm(ranks)) or 1.0)


def check_hints(table: Table, schema: Schema, answers: Answers) -> Iterator[Finding]:
    """Compare a table with the hints. Rows to predict may be any selection of patients, so they only get warnings."""
    hinted = [column for column in schema.columns if column.codes or column.rises_with]
    if not hinted:
        return
    rows, is_training = _first_rows(table), answers.column.get(schema.target) != ""
    labels = translated_labels(table, schema, answers)[0][rows] if is_training and len(schema.classes) == 2 else None
    if is_training:
        yield from _check_anchors(table, schema, answers, rows)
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
            sign = _direction(_ordered(table, column, answers)[rows], labels, SITE_Z)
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
            text = _swap_text(others, also=schema.target if is_one_binary and not agreeing else "")
            meant = dict(zip(codes, reversed(codes), strict=True))
            yield from _question(table, name, text, meant, answers)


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
    return first_rows(likely_persons(table))


def _numbers(table: Table, column: SchemaColumn, answers: Answers) -> NDArray[np.float64]:
    """Each row's number or numeric level; NaN for words and suspected missing value codes."""
    values = translated(table, column, answers).values
    if isinstance(column, NumberColumn):
        values[np.isin(values, column.suspect)] = np.nan
        return values
    levels = np.array([*map(number_in, column.levels), np.nan])
    return levels[np.fmax(values, NOTHING).astype(np.int64)]


def _codes(numbers: NDArray[np.float64]) -> list[int]:
    """The distinct values in ascending order, if all are small integers."""
    if any((np.abs(part) > MAX_CODE + 1).any() for part in (numbers[:FIRST_ROWS], numbers)):
        return []
    values = np.unique(numbers[~np.isnan(numbers)])
    return [] if (values % 1).any() else [int(code) for code in values]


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
