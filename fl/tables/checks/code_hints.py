"""Detect shifted and swapped codes that are all valid under the schema.

A draft records coarse facts about its table, `codes`, `rises_with` and `rare`, and other sites are compared with them.
Label skew is normal, so class frequencies count only if a rare value has become the usual one. A hint can only stop a
table, and never changes how a row is encoded.

Any column with two values may become the outcome, so its `rises_with` names one end of another column, its anchor:
"high age", "low albumin" or "ward = icu". A schema with a target has the same hints, but a correlation with the target
stands at the input, and names a class.
"""

import math
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import MAX_CLASS_NAME, Labels
from bflnode.fl.support.bulk import FIRST_ROWS, first_rows
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn, comparable, text_of
from bflnode.fl.tables.schemas.findings import (
    SHOWN_VALUES,
    CodeFinding,
    Finding,
    RecodedFinding,
    mapping_line,
    share_text,
)
from bflnode.fl.tables.schemas.mapping import EMPTY_MAPPING, ColumnMapping
from bflnode.fl.tables.schemas.persons import likely_persons
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import NOTHING, OTHER, distinct, own_column, translated, translated_labels
from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.table import MIN_PERSONS, Column, Kind, Table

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

RARE_SHARE = 0.2
"""A draft records a value of at most this proportion of persons. A site is asked if its other value is that rare."""

_CONFIRM = "Check your codebook and map every code, even one that keeps its meaning."

_DRAFTER = "The site that drafted the schema may be the one with the wrong codes: if yours are right, tell it."


def with_hints(schema: Schema, table: Table) -> Schema:
    """Return the schema with the hints that one site's table supports."""
    rows = _first_rows(table)
    in_file_order = np.sort(rows)  # which is much faster to gather
    columns = tuple(
        replace(one, codes=_code_range(one, _numbers(table, one, EMPTY_MAPPING)[in_file_order]))
        for one in schema.columns
    )
    if len(schema.classes) != 2:
        return replace(schema, columns=_with_swap_hints(columns, table, rows))
    labels = translated_labels(table, schema, EMPTY_MAPPING)[0]
    own = Column(schema.target, Kind.NUMBER, np.where(labels == NOTHING, np.nan, labels))
    table = replace(table, parsed={**table.parsed, schema.target: own})
    outcome, *inputs = _with_swap_hints((CategoryColumn(name=schema.target, levels=("0", "1")), *columns), table, rows)
    assert isinstance(outcome, CategoryColumn), "hints keep a column's type"
    class_of = dict(zip(outcome.levels, schema.class_names, strict=True))
    return _as_class_hints(replace(schema, columns=tuple(inputs)), outcome, class_of)


def with_target_hints(schema: Schema, outcome: SchemaColumn) -> Schema:
    """Restate a dictionary's hints about the column `outcome` for the schema in which it is the target."""
    if not isinstance(outcome, CategoryColumn) or len(outcome.levels) != 2:
        return schema
    return _as_class_hints(schema, outcome, {value: one.name for one in schema.classes for value in one.values})


def _as_class_hints(schema: Schema, outcome: CategoryColumn, class_of: Mapping[str, str]) -> Schema:
    low, high = (class_of[level] for level in _ascending(outcome))
    classes, columns = dict(zip(_ends(outcome), (low, high), strict=True)), []
    for column in schema.columns:
        rises_with = classes.get(column.rises_with, column.rises_with)
        if outcome.rises_with in _ends(column):
            rises_with = high if outcome.rises_with == _ends(column)[1] else low
        columns.append(replace(column, rises_with=rises_with))
    return replace(schema, columns=tuple(columns), rare=class_of.get(outcome.rare, ""))


def as_dictionary_hints(schema: Schema, outcome: SchemaColumn) -> tuple[SchemaColumn, ...]:
    """The inverse of `with_target_hints`: the inputs, and then `outcome`, whose levels are in the order of the classes.

    Only an outcome with two levels can take the hints that name a class. Otherwise they are dropped.
    """
    inputs = {
        one: replace(one, rises_with="") if one.rises_with in schema.class_names else one for one in schema.columns
    }
    if not isinstance(outcome, CategoryColumn) or not len(outcome.levels) == len(schema.classes) == 2:
        return (*inputs.values(), outcome)
    level_of, anchors = dict(zip(schema.class_names, outcome.levels, strict=True)), []
    for column in (one for one in schema.columns if one.rises_with in level_of):
        is_rising = level_of[column.rises_with] == _ascending(outcome)[1]
        is_binary = _has_two_levels(column) or column.codes in ((0, 1), (1, 2))
        if is_binary and _is_nameable(outcome):
            inputs[column] = replace(column, rises_with=_ends(outcome)[is_rising])
        if _is_nameable(column):
            anchors.append((is_binary, _ends(column)[is_rising]))
    anchor = min(anchors, key=lambda one: one[0], default=(False, ""))[1]
    return (*inputs.values(), replace(outcome, rises_with=anchor, rare=level_of.get(schema.rare, "")))


def without_absent_anchors(dictionary: Schema) -> Schema:
    """A dictionary without the hints that name a column that it no longer has."""
    ends = {end for column in dictionary.columns for end in _ends(column)}
    columns = (one if one.rises_with in ends else replace(one, rises_with="") for one in dictionary.columns)
    return replace(dictionary, columns=tuple(columns))


def _with_swap_hints(columns: Sequence[SchemaColumn], table: Table, rows: NDArray[np.intp]) -> tuple[SchemaColumn, ...]:
    """Give each column with two values any rare level, and its strongest correlate, preferably one with more values."""
    anchors = [one for one in columns if _is_nameable(one)][:MAX_ANCHORS]
    if not len(rows):
        return tuple(columns)
    step = math.ceil(len(rows) / SEARCH_ROWS)
    ranks = np.array([_unit_ranks(_ordered(table, one, EMPTY_MAPPING)[rows[::step]]) for one in anchors])
    is_binary = np.array([_two_sides(table, one, EMPTY_MAPPING, rows) is not None for one in anchors])

    def anchor_of(column: SchemaColumn, sides: Labels) -> str:
        own = _unit_ranks(np.where(sides == NOTHING, np.nan, sides)[::step])
        strengths = np.abs(ranks @ own) * [one is not column for one in anchors]
        for candidates in (strengths * ~is_binary, strengths * is_binary):
            anchor = anchors[candidates.argmax()]
            values = _ordered(table, anchor, EMPTY_MAPPING)[rows]
            if candidates.any() and (sign := _direction(values, sides, DRAFT_Z)):
                return _ends(anchor)[sign > 0]
        return ""

    def hinted(column: SchemaColumn) -> SchemaColumn:
        if (sides := _two_sides(table, column, EMPTY_MAPPING, rows)) is None:
            return replace(column, rises_with="")
        column = replace(column, rises_with=anchor_of(column, sides) if anchors else "")
        if isinstance(column, CategoryColumn) and _has_two_levels(column):
            # A value that is rare only in the persons' first rows, such as a later year, depends on the file's order.
            every_row = np.nan_to_num(_ordered(table, column, EMPTY_MAPPING), nan=NOTHING).astype(np.int64)
            rare = _rare_value(sides, _ascending(column))
            return replace(column, rare=rare if rare == _rare_value(every_row, _ascending(column)) else "")
        return column

    return tuple(map(hinted, columns))


def _has_two_levels(column: SchemaColumn) -> bool:
    """The level `other` stands for any number of values, which cannot be swapped with one."""
    return isinstance(column, CategoryColumn) and len(column.levels) == 2 and OTHER not in column.levels


def _is_nameable(column: SchemaColumn) -> bool:
    return max(map(len, _ends(column))) <= MAX_CLASS_NAME


def _two_sides(table: Table, column: SchemaColumn, mapping: ColumnMapping, rows: NDArray[np.intp]) -> Labels | None:
    """0 or 1 for each of the rows, in the order of `_ends`; None unless the column has two levels or two codes."""
    if _has_two_levels(column):
        return np.nan_to_num(_ordered(table, column, mapping)[rows], nan=NOTHING).astype(np.int64)
    whole = _numbers(table, column, mapping)
    if (np.abs(whole[rows[:FIRST_ROWS]]) > MAX_CODE + 1).any() or len(_codes(numbers := whole[rows])) != 2:
        return None
    return _binary_labels(numbers)


def _rare_value(sides: Labels, names: Sequence[str]) -> str:
    """The one of two values that at most `RARE_SHARE` of the persons have; empty if neither, or with few persons."""
    counts = np.bincount(sides[sides != NOTHING], minlength=2)
    is_rare = counts.sum() >= MIN_SITE_PERSONS and counts.min() <= RARE_SHARE * counts.sum()
    return names[int(counts.argmin())] if is_rare else ""


def _ascending(column: CategoryColumn) -> tuple[str, ...]:
    """Two levels by their numbers; words keep their order."""
    first, second = column.levels
    return (second, first) if number_in(first) > number_in(second) else column.levels


def _ends(column: SchemaColumn) -> tuple[str, ...]:
    """The hints that name an anchor's low and high values."""
    if isinstance(column, CategoryColumn) and len(column.levels) == 2:
        return tuple(f"{column.name} = {level}" for level in _ascending(column))
    return f"low {column.name}", f"high {column.name}"


def _ordered(table: Table, column: SchemaColumn, mapping: ColumnMapping) -> NDArray[np.float64]:
    """Like `_numbers`, but any two levels have the order of `_ends`."""
    if isinstance(column, CategoryColumn) and len(column.levels) == 2:
        places = translated(table, column, mapping).values
        return places if _ascending(column) == column.levels else 1 - places
    return _numbers(table, column, mapping)


def _binary_labels(numbers: NDArray[np.float64]) -> Labels:
    return np.where(np.isnan(numbers), NOTHING, numbers == np.nanmax(numbers)).astype(np.int64)


def _unit_ranks(numbers: NDArray[np.float64]) -> NDArray[np.float64]:
    """Centred ranks with the L2 norm 1, and 0 for missing values, so that inner products are rank correlations."""
    is_known, ranks = ~np.isnan(numbers), np.zeros(len(numbers))
    _, places, counts = np.unique(numbers[is_known], return_inverse=True, return_counts=True)
    ranks[is_known] = (counts.cumsum() - counts / 2)[places] - len(places) / 2
    return ranks / (float(np.linalg.norm(ranks)) or 1.0)


def check_hints(table: Table, schema: Schema, mapping: ColumnMapping) -> Iterator[Finding]:
    """Compare a table with the hints. Rows to predict may be any selection of patients, so they only get warnings."""
    hinted = [column for column in schema.columns if column.codes or column.rises_with or _rare_level(column)]
    if not (hinted or schema.rare):
        return
    rows, is_training = _first_rows(table), mapping.column.get(schema.target) != ""
    unshifted = []
    for column in hinted:
        numbers = _numbers(table, column, mapping)[rows]
        if shift := _shift(column, numbers):
            codes = _codes(numbers)
            text = f"has codes from {codes[0]} to {codes[-1]} here, but they start at {column.codes[0]} in the schema."
            meant = {str(code): str(code - shift) for code in codes}
            asked = list(_question(table, column.name, f"{text} {_CONFIRM} Are they shifted?", meant, mapping))
            yield from (replace(finding, is_serious=is_training) for finding in asked)
            if is_training and not asked:
                yield from _overruled(column.name, text, mapping)
        else:
            unshifted.append(column)
    if is_training:
        yield from _SwapCheck(table, schema, mapping, rows).findings(unshifted)


class _SwapCheck:
    """Finds the columns whose two values may be swapped. A reversed correlation has two columns that may cause it."""

    def __init__(self, table: Table, schema: Schema, mapping: ColumnMapping, rows: NDArray[np.intp]) -> None:
        self._table, self._schema, self._mapping, self._rows = table, schema, mapping, rows
        self._columns = {column.name: column for column in schema.columns}
        self._labels = translated_labels(table, schema, mapping)[0][rows] if len(schema.classes) == 2 else None

    def findings(self, hinted: Sequence[SchemaColumn]) -> Iterator[Finding]:
        """At most one finding for each of these inputs, their anchors and the target."""
        correlations = list(self._correlations(hinted))
        opposed = [(name, other) for name, other, sign in correlations if sign < 0]
        agreeing = {one for name, other, sign in correlations if sign > 0 for one in (name, other)}
        # A site that collects mostly cases is not asked if its correlation has the usual direction.
        rare = {name: text for name, text in self._frequent_rare_values(hinted) if name not in agreeing}
        names = dict.fromkeys([*(one for pair in opposed for one in pair), *rare])
        swaps = {name: swap for name in names if (swap := self._swapped(name))}
        unanswered = [name for name, swap in swaps.items() if any(self._question(name, "", swap))]
        for name, text in _swap_evidence(unanswered, opposed, agreeing, rare).items():
            yield from self._question(name, f"{text} {_DRAFTER} {_CONFIRM} Are its codes swapped?", swaps[name])
        for name, text in _swap_evidence(list(swaps), opposed, agreeing, rare).items():
            if name not in unanswered:
                yield from _overruled(name, text, self._mapping)

    def _correlations(self, hinted: Sequence[SchemaColumn]) -> Iterator[tuple[str, str, int]]:
        """Each column with its anchor or the target; and 1 for the hint's direction, -1 for the opposite, or 0."""
        schema = self._schema
        ends = {end: (one, sign) for one in schema.columns for end, sign in zip(_ends(one), (-1, 1), strict=True)}
        for column in hinted:
            if column.rises_with in schema.class_names:
                if self._labels is not None:
                    expected = 1 if column.rises_with == schema.class_names[1] else -1
                    yield column.name, schema.target, expected * self._direction(column, self._labels)
            elif column.rises_with in ends and (sides := self._sides(column)) is not None:
                anchor, expected = ends[column.rises_with]
                yield column.name, anchor.name, expected * self._direction(anchor, sides)

    def _frequent_rare_values(self, hinted: Sequence[SchemaColumn]) -> Iterator[tuple[str, str]]:
        """The columns in which the value that should be frequent is the rare one, with the evidence."""
        cases = [(self._schema.target, self._schema.rare, self._schema.class_names, self._labels)]
        binary = [one for one in hinted if isinstance(one, CategoryColumn) and one.rare and _has_two_levels(one)]
        cases += [(one.name, one.rare, _ascending(one), self._sides(one)) for one in binary]
        for name, rare, values, sides in cases:
            if sides is not None and rare in values and _rare_value(sides, values) not in ("", rare):
                share = share_text(float(np.mean(sides[sides != NOTHING] == values.index(rare))))
                yield name, f"is {rare!r} for {share} of the persons, but the schema calls that value `rare`."

    def _sides(self, column: SchemaColumn) -> Labels | None:
        return _two_sides(self._table, column, self._mapping, self._rows)

    def _direction(self, column: SchemaColumn, sides: Labels) -> int:
        return _direction(_ordered(self._table, column, self._mapping)[self._rows], sides, SITE_Z)

    def _question(self, name: str, text: str, swap: Mapping[str, str]) -> Iterator[Finding]:
        return _question(self._table, name, text, swap, self._mapping)

    def _swapped(self, name: str) -> dict[str, str]:
        """Each of a column's two values with the other; empty if it has more values here."""
        if (column := self._columns.get(name)) is None:
            return _swapped_target(self._table, self._schema, self._mapping)
        if isinstance(column, CategoryColumn) and _has_two_levels(column):
            values = _ascending(column)
        else:
            values = tuple(map(str, _codes(_numbers(self._table, column, self._mapping)[self._rows])))
        return dict(zip(values, reversed(values), strict=True)) if len(values) == 2 else {}


def _swap_evidence(
    suspects: Sequence[str], opposed: Sequence[tuple[str, str]], agreeing: Container[str], rare: Mapping[str, str]
) -> dict[str, str]:
    """The suspects whose swap best explains the `opposed` correlations and the `rare` values, with the evidence."""
    evidence = {name: text for name, text in rare.items() if name in suspects}
    for name in suspects:
        others = [*dict.fromkeys(one for pair in opposed if name in pair for one in pair if one != name)]
        is_only_cause = any(one not in suspects for one in others)
        if others and name not in agreeing and (is_only_cause or len(others) > 1):
            evidence[name] = _opposition_text(others)
    explained = set(evidence)
    for name, other in (pair for pair in opposed if explained.isdisjoint(pair) and pair[0] in suspects):
        is_other_suspect = other in suspects and other not in agreeing
        if is_other_suspect and name in agreeing:
            evidence.setdefault(other, _opposition_text([name]))
        else:
            evidence.setdefault(name, _opposition_text([other]) + f" Check {other} too." * is_other_suspect)
    return evidence


def _overruled(name: str, evidence: str, mapping: ColumnMapping) -> Iterator[Finding]:
    """A column mapping overrules a hint, but may itself be the mistake."""
    if name in mapping.value or name in mapping.factor or name in mapping.offset:
        text = "The mapped values still contradict this hint: check the column mapping against your codebook."
        codes = mapping.value.get(name, {})
        is_swapped = any(meant and comparable(own) != comparable(meant) for own, meant in codes.items())
        is_recoded = is_swapped or mapping.factor.get(name, 1) != 1 or mapping.offset.get(name, 0) != 0
        yield (RecodedFinding if is_recoded else Finding)(name, f"{evidence} {text}")


def _opposition_text(others: Sequence[str]) -> str:
    return f"correlates with {', '.join(others[:SHOWN_VALUES])} in the opposite direction to the schema's `rises_with`."


def _rare_level(column: SchemaColumn) -> str:
    return column.rare if isinstance(column, CategoryColumn) else ""


def _question(
    table: Table, name: str, text: str, meant: Mapping[str, str], mapping: ColumnMapping
) -> Iterator[Finding]:
    """Ask about the codes that the site has in its file, unless it has mapped or converted them."""
    own = own_column(table, name, mapping)
    if own is None or name in mapping.factor or name in mapping.offset:
        return
    mapped = set(map(comparable, mapping.value.get(name, {})))
    unmapped = {comparable(value): value for value in distinct(own)[0] if comparable(value) not in mapped}
    written = {code: unmapped[comparable(code)] for code in meant if comparable(code) in unmapped}
    if lines := tuple(mapping_line("value", name, meant[code], value) for code, value in written.items()):
        unchanged = tuple(mapping_line("value", name, code, value) for code, value in written.items())
        yield CodeFinding(name, text, lines, is_serious=True, unchanged=unchanged)


def _first_rows(table: Table) -> NDArray[np.intp]:
    """One row per person: repeated visits are not independent evidence."""
    return first_rows(likely_persons(table))


def _numbers(table: Table, column: SchemaColumn, mapping: ColumnMapping) -> NDArray[np.float64]:
    """Each row's number or numeric level; NaN for words and suspected missing value codes."""
    values = translated(table, column, mapping).values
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


def _swapped_target(table: Table, schema: Schema, mapping: ColumnMapping) -> dict[str, str]:
    """Each of the site's target values with a value of the other class; empty if a class has several here."""
    own = own_column(table, schema.target, mapping)
    assert own is not None, "the labels have been read"
    (texts, places), labels = distinct(own), translated_labels(table, schema, mapping)[0]
    swapped = dict[str, str]()
    for label, other in enumerate(reversed(schema.classes)):
        values = {comparable(texts[place]) for place in np.unique(places[labels == label])}
        if len(values) > 1:
            return {}
        swapped |= dict.fromkeys(values, other.values[0] if other.values else other.name)
    return swapped


def _code_range(column: SchemaColumn, numbers: NDArray[np.float64]) -> tuple[int, ...]:
    codes = _codes(numbers)
    if len(codes) < 2 or codes[0] not in (0, 1) or codes[-1] > MAX_CODE:
        return ()
    lowest, highest, known = np.sum(numbers == codes[0]), np.sum(numbers == codes[-1]), np.sum(~np.isnan(numbers))
    if isinstance(column, CategoryColumn) and (
        codes[0] or "2" not in column.levels or lowest < COMMON_SHARE * max(int(known), MIN_SITE_PERSONS)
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
