"""Holding a site's table against the network's schema: what doesn't fit, and the answer that makes it fit.

Each finding has the lines for the site's file of answers that would settle it, where they can be told. What they are
guessed from is in `guessing`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.samples import DatasetError, printable

from . import guessing
from .answers import NOTHING_ANSWERED, Answers
from .columns import DATE, CategoryColumn, NumberColumn, SchemaColumn, comparable, text_of
from .gaps import codes_among, missing_line
from .schema import Schema
from .schema_text import toml_key, toml_value
from .spread import STRAY_SPREADS
from .table import Reading, Table, name_key
from .translation import NOTHING, OTHER, Translated, own_column, translated, translated_labels

MOST = 0.2
"""From this share of values on that can't be, or mean nothing, the column is misunderstood rather than dirty."""

FEWEST = 3
"""Fewer values than these are never the column's fault."""

SHOWN_VALUES = 5
"""Values that a message names."""

SHOWN_COLUMNS = 20
"""Columns that a message names."""


@dataclass(frozen=True, slots=True)
class Finding:
    """Something about a table that doesn't fit the schema.

    Attributes:
        column: of the schema; empty for the whole table.
        text: what it is and what to do, a sentence or two.
        answers: lines for the site's answers that settle it; empty where only its person can tell.
        is_serious: whether the table can't be used before it is settled.
    """

    column: str
    text: str
    answers: tuple[str, ...] = ()
    is_serious: bool = False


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


def checked(table: Table, schema: Schema, answers: Answers = NOTHING_ANSWERED) -> Checked:
    """Hold a table against the schema.

    A column that isn't there is looked for under other names, and then checked as if that were answered.

    Raises:
        DatasetError: the answers name a column that isn't there.
    """
    unnamed = _without_names(table, schema, answers)
    if unnamed is not None:
        return Checked((unnamed,), dict.fromkeys(schema.class_names, 0), table.rows)
    findings = [*_idle_answers(schema, answers)]
    lost, unused = _lost_columns(table, schema, answers)
    findings += _about_lost(lost, unused, schema)
    answers = replace(answers, column={**answers.column, **lost})
    rows, unlabelled = dict.fromkeys(schema.class_names, 0), table.rows
    if answers.column.get(schema.target) != "":
        labels, strange = translated_labels(table, schema, answers)
        counts = np.bincount(labels[labels != NOTHING], minlength=len(rows)).tolist()
        rows = dict(zip(schema.class_names, counts, strict=True))
        unlabelled -= sum(counts)
        findings += _about_target(schema, strange, sum(counts))
    for column in schema.columns:
        found = translated(table, column, answers)
        if found.own is not None:
            findings += _about_number(found, answers) if isinstance(column, NumberColumn) else _about_levels(found)
    findings.sort(key=lambda finding: not finding.is_serious)
    return Checked(tuple(findings), rows, unlabelled)


def _idle_answers(schema: Schema, answers: Answers) -> Iterator[Finding]:
    """Answers about columns that the schema doesn't have: typing errors."""
    names = {schema.target, *(column.name for column in schema.columns)}
    for key in ("column", "factor", "offset", "value"):
        for name in getattr(answers, key).keys() - names:
            text = f"the mapping {key}.{toml_key(name)} refers to a column that is not in the schema: correct the name"
            yield Finding(name, text, is_serious=True)


def _lost_columns(table: Table, schema: Schema, answers: Answers) -> tuple[dict[str, str], tuple[str, ...]]:
    """What columns that aren't found by name are probably called here, or "", and the file's columns that are left."""
    target = CategoryColumn(name=schema.target, levels=tuple({comparable(value) for value in _target_values(schema)}))
    used, lost = set[str](), list[SchemaColumn]()
    for column in (target, *schema.columns):
        try:
            own = own_column(table, column.name, answers)
        except DatasetError:
            if column.name in answers.column:
                raise
            lost.append(column)
        else:
            used |= {own.name} if own is not None else set()
    found = guessing.columns(lost, [own for own in table.columns if own.name not in used])
    names = {column.name: found[column.name].name if column.name in found else "" for column in lost}
    used |= set(names.values())
    return names, tuple(own.name for own in table.columns if own.name not in used)


def _about_lost(lost: Mapping[str, str], unused: Sequence[str], schema: Schema) -> Iterator[Finding]:
    for name, own in lost.items():
        line = _line("column", name, own)
        if own:
            yield Finding(name, f"is not in the file. Is it {printable(own)}?", (line,), is_serious=True)
        elif name == schema.target:
            text = f"is not in the file, and training needs the target column: write {_line('column', name, '…')}"
            yield Finding(name, text, is_serious=True)
        elif unused:
            text = f"is not in the file. If another column has it, write {_line('column', name, '…')}, else {line}"
            yield Finding(name, text, is_serious=True)
        else:
            text = "is not in the file. Should it count as missing in all rows?"
            yield Finding(name, text, (line,), is_serious=True)
    if unused and "" in lost.values():
        named = ", ".join(map(printable, unused[:SHOWN_COLUMNS]))
        yield Finding("", f"Columns of the file that are not in the schema: {named}")


def _without_names(table: Table, schema: Schema, answers: Answers) -> Finding | None:
    """What to do about a file without a header; None if it has one."""
    places = [f"column {place}" for place in range(1, len(table.columns) + 1)]
    if [own.name for own in table.columns] != places:
        return None
    names = [column.name for column in schema.columns]
    if len(names) + 1 != len(places):
        text = f'The file has no header for its {len(places)} columns: write names = ["{names[0]}", …], one for each'
        return Finding("", text, is_serious=True)

    def misfits(order: Sequence[str]) -> int:
        columns = tuple(replace(own, name=name) for own, name in zip(table.columns, order, strict=True))
        found = checked(replace(table, columns=columns), schema, answers).findings
        return sum(finding.is_serious for finding in found)

    order = min(([*names, schema.target], [schema.target, *names]), key=misfits)
    text = "The file has no header, and has as many columns as the schema. Are these its columns, in this order?"
    return Finding("", text, (f"names = {toml_value(order)}",), is_serious=True)


def _target_values(schema: Schema) -> Iterator[str]:
    for one in schema.classes:
        yield from one.values or (one.name,)


def _about_target(schema: Schema, strange: Mapping[str, int], labelled: int) -> Iterator[Finding]:
    name = schema.target
    if strange:
        lines = _value_lines(name, strange, [*_target_values(schema)])
        text = f"has {_shown(strange)}, which match no class: these rows are left out"
        if not lines:
            text += f". To map a value to a class, write {_line('value', name, '…', next(iter(strange)))}"
        yield Finding(name, text, lines, is_serious=_are_most(sum(strange.values()), labelled))
    elif not labelled:
        yield Finding(name, "has no value in any row: training needs target values", is_serious=True)


def _about_levels(found: Translated) -> Iterator[Finding]:
    column, strange = found.column, found.strange
    assert isinstance(column, CategoryColumn)
    if not strange:
        if np.isnan(found.values).all():
            yield Finding(column.name, "is empty here, and counts as missing in all rows")
        return
    rows = sum(strange.values())
    has_other = OTHER in map(comparable, column.levels)
    known = int((~np.isnan(found.values)).sum()) - (rows if has_other else 0)
    lines = _value_lines(column.name, strange, column.levels)
    named = ", ".join(column.levels[:SHOWN_VALUES])
    if lines:
        text = f"has {_shown(strange)}, but the schema has {named}. Do they mean the same?"
        yield Finding(column.name, text, lines, is_serious=True)
        return
    text = f"has {_shown(strange)}, which the schema does not list ({named}): they count as "
    text += f"{OTHER if has_other else 'missing'}. To map a value to a level of the schema, write "
    text += f"{_line('value', column.name, '…', next(iter(strange)))}; otherwise all sites could add it to the schema"
    yield Finding(column.name, text, is_serious=rows >= FEWEST and not known if has_other else _are_most(rows, known))


def _about_number(found: Translated, answers: Answers) -> Iterator[Finding]:
    column, own, name = found.column, found.own, found.column.name
    assert isinstance(column, NumberColumn)
    assert own is not None
    if own.is_date != (column.unit == DATE):
        text = "has dates here and numbers in the schema" if own.is_date else "has dates in the schema and none here"
        yield Finding(name, f"{text}. Is another column meant? {_line('column', name, '…')}", is_serious=True)
        return
    values = found.values[~np.isnan(found.values)]
    numbers = np.concatenate([values, found.outside])
    if found.strange:
        text = f"has {_shown(found.strange)}, which are not numbers: they count as missing"
        yield Finding(name, text, is_serious=_are_most(sum(found.strange.values()), len(numbers)))
    elif not len(numbers):
        yield Finding(name, "is empty here, and counts as missing in all rows")
    zeros = int((numbers == 0).sum())
    if zeros and column.centre > STRAY_SPREADS * column.scale and "0" not in answers.value.get(name, {}):
        text = (
            f"is 0 in {_rows(zeros)}, far from the typical value {text_of(column.centre)}. Is 0 a missing value code?"
        )
        yield Finding(name, text, (_line("value", name, "", "0"),), is_serious=_are_most(zeros, len(numbers)))
        numbers = numbers[numbers != 0]
    is_open = own.numbers is not None and not own.is_date and not _is_said(own.name, answers.reading)
    codes = codes_among(own) if is_open else []
    if codes:
        counts = {text_of(code): count for code, count in codes}
        text = f"has {_shown(counts)}, far from all other values. Is that a missing value code?"
        most = _are_most(sum(counts.values()), len(numbers))
        yield Finding(name, text, (missing_line(own.name, counts),), is_serious=most)
    meant = np.array([code for code, _ in codes]) * answers.factor.get(name, 1.0) + answers.offset.get(name, 0.0)
    numbers = numbers[~np.isin(numbers, meant)]
    if len(numbers) and (name in answers.factor or name in answers.offset):
        if (finding := _about_answered_unit(found, numbers, answers)) is not None:
            yield finding
            return
    elif len(numbers):
        yield from _about_unit(column, numbers)
    outside = int((~np.isin(found.outside, meant)).sum())
    if outside:
        limits = " to ".join(text_of(end) for end in (column.low, column.high) if end is not None)
        text = f"has {outside} of {len(numbers)} numbers outside {limits}: they count as missing"
        yield Finding(name, text, is_serious=_are_most(outside, len(numbers)))


def _about_unit(column: NumberColumn, numbers: NDArray[np.float64]) -> Iterator[Finding]:
    if guessing.distance(numbers, column) < guessing.UNLIKE:
        return
    name, here, usual = column.name, text_of(float(f"{np.median(numbers):.3g}")), text_of(column.centre)
    text = f"is about {here} here, but the schema expects about {usual} {column.unit}".rstrip()
    unit = guessing.conversion(numbers, column)
    if unit is None:
        yield Finding(name, f"{text}. If it is in another unit, add a conversion: {_line('factor', name, 10)}", ())
        return
    lines = [_line("factor", name, float(f"{unit.factor:.6g}"))]
    if unit.offset:
        lines.append(_line("offset", name, float(f"{unit.offset:.6g}")))
    yield Finding(name, f"{text}. Is it in {unit.source}?", tuple(lines), is_serious=True)


def _about_answered_unit(found: Translated, numbers: NDArray[np.float64], answers: Answers) -> Finding | None:
    """Whether numbers fit without the factor that was answered: it was for another file, or is wrong."""
    column, name = found.column, found.column.name
    assert isinstance(column, NumberColumn)
    factor, offset = answers.factor.get(name, 1.0), answers.offset.get(name, 0.0)
    written = (numbers - offset) / factor
    if not guessing.distance(written, column) < guessing.UNLIKE <= guessing.distance(numbers, column):
        return None
    here, usual = text_of(float(f"{np.median(written):.3g}")), f"{text_of(column.centre)} {column.unit}".rstrip()
    lines = [_line("factor", name, 1)] * (factor != 1) + [_line("offset", name, 0)] * (offset != 0)
    text = (
        f"is about {here} here, and the schema expects about {usual}: it fits without the unit conversion in the "
        "column mapping file. "
    )
    return Finding(name, f"{text}If that is right, write {' and '.join(lines)}", is_serious=True)


def _is_said(name: str, reading: Reading) -> bool:
    """Whether somebody said what means "missing" in a column."""
    said = {*reading.missing, *(reading.usual.missing if reading.usual is not None else ())}
    return name_key(name) in map(name_key, said)


def _are_most(values: int, others: int) -> bool:
    """Whether so many values speak against what the schema says of their column."""
    return values >= FEWEST and values > MOST * others


def _value_lines(name: str, strange: Mapping[str, int], levels: Sequence[str]) -> tuple[str, ...]:
    return tuple(_line("value", name, meant, own) for own, meant in guessing.values(strange, levels).items())


def _line(key: str, name: str, value: object, own: str | None = None) -> str:
    """A line of a site's answers."""
    keys = [key, name] if own is None else [key, name, own]
    return f"{'.'.join(map(toml_key, keys))} = {toml_value(value)}"


def _shown(strange: Mapping[str, int]) -> str:
    """Values that mean nothing, most frequent first."""
    frequent = sorted(strange.items(), key=lambda item: -item[1])[:SHOWN_VALUES]
    shown = ", ".join(f"{printable(value)!r} in {_rows(count)}" for value, count in frequent)
    return shown + (f" and {len(strange) - len(frequent)} more values" if len(strange) > len(frequent) else "")


def _rows(count: int) -> str:
    return "1 row" if count == 1 else f"{count} rows"
