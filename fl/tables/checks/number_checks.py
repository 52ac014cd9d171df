"""Check a site's numeric column against the schema: unreadable cells, missing value codes, units and range."""

from collections import Counter
from collections.abc import Iterator

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.readers.gaps import (
    CODE_QUESTION,
    CODES,
    UNLIKE_OTHERS,
    codes_among,
    missing_line,
    outlying_codes,
)
from bflnode.fl.tables.schemas.columns import DATE, NumberColumn, text_of
from bflnode.fl.tables.schemas.derived import operands
from bflnode.fl.tables.schemas.findings import (
    FEWEST,
    ConversionFinding,
    Finding,
    UnitFinding,
    WeakUnitFinding,
    ZeroFinding,
    are_many,
    counts_text,
    mapping_line,
    rows_text,
)
from bflnode.fl.tables.schemas.mapping import ColumnMapping, mapping_beside
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import Translated
from bflnode.fl.tables.values.spread import STRAY_SPREADS, centre_and_spread, is_zero_isolated
from bflnode.fl.tables.values.table import MIN_PERSONS, Column, Table
from bflnode.fl.tables.values.units import quantity_of, stated_unit, unit_key

from . import guessing
from .losses import censored_cells, suspect_cells, unread_counts

PLAUSIBLE_CODES = (-99, 999)
"""A suspected missing value code strictly between these, such as -1 or 99, could be a measurement."""

MIN_UNIT_RATIO = 1.5
"""Medians that differ by a smaller factor indicate another population rather than another unit."""

CLEAR_UNIT_RATIO = 5.0
"""If median and spread both differ by this factor, the unit is suspect even though no value is clipped."""

STANDARD_SPREADS, MAX_SHIFT = (0.5, 2.0), 10.0
"""Standardised values have a spread of about 1, and a site's median is at most so far from the centre."""

MAX_CLIPPED_SHARE = 0.02
"""More clipped values than this are reported: they are too many to be outliers."""

UNIT_QUESTION = "If the unit is the schema's"
"""Begins the advice on how to keep a column's values."""


def is_likely_code(code: float, count: int, rows: int) -> bool:
    """Whether a suspected missing value code, found in `count` of `rows` rows, is too frequent or absurd to be real."""
    return count >= MIN_PERSONS and (are_many(count, rows) or not PLAUSIBLE_CODES[0] < code < PLAUSIBLE_CODES[1])


def check_numbers(table: Table, found: Translated, schema: Schema, mapping: ColumnMapping) -> Iterator[Finding]:
    """Check a numeric column that the table has."""
    column, own, name = found.column, found.own, found.column.name
    assert isinstance(column, NumberColumn)
    assert own is not None
    if own.is_date != (column.unit == DATE):
        text = "has dates here and numbers in the schema" if own.is_date else "has dates in the schema and none here"
        line = mapping_line("column", name, f"years({own.name}, …)" if own.is_date else "…")
        is_stray = table.reading.for_prediction and _has_few_stray_cells(table, own)
        text += ", so those cells count as missing" * is_stray
        yield Finding(name, f"{text}. Name another column, or compute it: {line}", is_serious=not is_stray)
        return
    numbers = np.concatenate([found.values[~np.isnan(found.values)], found.outside])
    # Whether a value is frequent or far from the others depends on the batch, so it cannot stop a prediction.
    may_refuse = not table.reading.for_prediction
    yield from _check_texts(table, found, mapping, len(numbers))
    mapped, zeros = mapping.value.get(name, {}), int(np.count_nonzero(numbers == 0))
    is_isolated, is_frequent = is_zero_isolated(numbers, column.centre), are_many(zeros, len(numbers))
    is_zero_safe = is_isolated and (is_frequent or bool(quantity_of(name)))
    is_zero_far = column.centre > STRAY_SPREADS * column.scale and column is not schema.time
    if zeros and is_zero_far and "0" not in mapped and 0 not in column.suspect and (is_isolated or is_frequent):
        text = f"is 0 in {rows_text(zeros)}, far from the typical value {text_of(column.centre)}. "
        lines: tuple[str, ...] = (mapping_line("value", name, "", "0"),)
        keep = f"write {mapping_line('value', name, '0', '0')}" if is_frequent else "change nothing"
        text += f"Is 0 {CODE_QUESTION} The schema treats it as a real value. If 0 is a real value, {keep}. "
        text += "If 0 is a missing value code, the column mapping file needs this line:"
        yield ZeroFinding(name, text, lines, may_refuse and is_frequent, is_zero_safe)
        numbers = numbers[numbers != 0]
    is_open = own.numbers is not None and not own.is_date and mapping.reading.missing_in(own.name) is None
    outliers, listed = codes_among(own) if is_open else [], (*column.missing, *column.suspect)
    new = {code: count for code, count in outliers if code not in listed and text_of(code) not in mapped}
    suspected = Counter(map(float, suspect_cells(found, mapping).values()))
    codes = new | suspected
    if codes:
        counts = {text_of(code): count for code, count in codes.items()}
        text = f"has {counts_text(counts)}, {UNLIKE_OTHERS}. Is that {CODE_QUESTION}"
        is_likely = bool(suspected) or any(is_likely_code(code, count, table.rows) for code, count in new.items())
        is_serious = is_likely if schema.version > 1 else are_many(sum(new.values()), len(numbers))
        if not (may_refuse and (new or is_serious)):
            text += " It counts as a real value unless the column mapping file has this line:"
        is_safe = all(not PLAUSIBLE_CODES[0] < code < PLAUSIBLE_CODES[1] if code else is_zero_safe for code in codes)
        # A frequent code among the other values may be real, such as a price or the cap of a scale.
        is_safe &= codes.keys().isdisjoint(dict(outliers).keys() - dict(outlying_codes(own) if is_open else ()).keys())
        lines = (missing_line(own.name, counts),)
        if operands(own.name):  # `missing` applies only to the file's own columns
            lines = tuple(mapping_line("value", name, "", code) for code in counts)
        if may_refuse and is_serious and suspected:
            real = " and ".join(mapping_line("value", name, code, code) for code in counts)
            file = f"the column mapping file, by default {mapping_beside(table.path).name}"
            text += f" If so, write {' and '.join(lines)} in {file}. Otherwise write {real}."
        yield Finding(name, text, lines, may_refuse and is_serious, is_safe)
    converted = np.array([*codes, *column.suspect]) * mapping.factor.get(name, 1.0) + mapping.offset.get(name, 0.0)
    numbers = numbers[~np.isin(numbers, converted)]
    if not len(numbers):
        return
    about_unit, is_training = list[Finding](), mapping.column.get(schema.target) != ""
    # One value in many rows to predict was chosen, as by `partial_dependence`: it is no sample of measurements.
    is_grid = table.reading.for_prediction and len(numbers) >= guessing.FEW and numbers.min() == numbers.max()
    sample = numbers[:1] if is_grid else numbers
    if name not in mapping.factor and name not in mapping.offset:
        stated = stated_unit(table.column(own.name))
        about_unit += _check_unit(column, sample, stated, schema, is_training=is_training)
        about_unit = [one for one in about_unit if one.is_serious or stated or not is_grid]
        yield from about_unit
    elif (misfit := _check_conversion(column, sample, mapping, is_training=is_training)) is not None and (
        misfit.is_serious or not is_grid
    ):
        yield misfit
        return
    low, high = column.clipping_range(schema.clip)
    clipped = int(np.count_nonzero((numbers < low) | (numbers > high)))
    if outside := int((~np.isin(found.outside, converted)).sum()):
        limits = " to ".join(map(text_of, column.limits))
        text = f"has {outside} of {len(numbers)} numbers outside {limits}: they count as missing"
        # Predictions have a note on each such row.
        yield Finding(name, text, is_serious=is_training and are_many(outside, len(numbers)))
    elif (
        not any(isinstance(one, UnitFinding) for one in about_unit)
        and column not in schema.outcome_columns
        and clipped >= max(FEWEST, MAX_CLIPPED_SHARE * len(numbers))
    ):
        text = f"has {clipped} of {len(numbers)} numbers that are clipped to the range {low:g} to {high:g}"
        yield Finding(name, f"{text}: check their unit. To tell them apart, the schema needs a larger scale")


def _has_few_stray_cells(table: Table, own: Column) -> bool:
    """Whether dates in place of numbers, or the reverse, may be single mistakes and not the type of the column."""
    source = table.column(own.name)
    if source.numbers is None or operands(own.name) or (source.is_date and source.raw is None):
        return False
    return len(np.unique(source.numbers[~np.isnan(source.numbers)])) < guessing.FEW


def _check_texts(table: Table, found: Translated, mapping: ColumnMapping, numbers: int) -> Iterator[Finding]:
    assert found.own is not None
    name = found.column.name
    if texts := {**found.strange, **unread_counts(table, found.own, mapping)}:
        line = mapping_line("value", name, "…", next(iter(texts)))
        text = f"has {counts_text(texts)}, which are not numbers: they count as missing. "
        text += f'Write {line} with a number, or with "" to confirm this'
        is_serious = not numbers if table.reading.for_prediction else are_many(sum(found.strange.values()), numbers)
        yield Finding(name, text, is_serious=is_serious)
    elif not numbers:
        yield Finding(name, "is empty here, and counts as missing in all rows")
    if censored := Counter(censored_cells(table, found, mapping).values()):
        line = mapping_line("value", name, "…", next(iter(censored)))
        text = f"has {counts_text(censored)}: a censored value counts as its limit. For another number, write {line}"
        yield Finding(name, text)


def _check_unit(
    column: NumberColumn, numbers: NDArray[np.float64], stated: str, schema: Schema, *, is_training: bool
) -> Iterator[Finding]:
    """Rows to predict may all be extreme cases, so only a stated unit or an unmistakable conversion stops them."""
    if not stated and guessing.distance(numbers, column) < guessing.UNLIKE:
        return
    name, median = column.name, float(np.median(numbers))
    text = f"is about {_rounded(median)} here, but the schema expects about {_expected(column)}"
    declared = guessing.stated_conversion(numbers, column, stated)
    keep = f"{UNIT_QUESTION}, write {mapping_line('factor', name, 1)}"
    if not stated and _is_shifted(column, numbers):
        text += ", with a similar spread: the population differs, or was standardised differently."
        yield Finding(name, f"{text} To confirm the values, write {mapping_line('offset', name, 0)}")
    elif unit := declared or guessing.conversion(numbers, column):
        lines = [mapping_line("factor", name, float(f"{unit.factor:.6g}"))]
        lines += [mapping_line("offset", name, float(f"{unit.offset:.6g}"))] * bool(unit.offset)
        is_known = unit.what == quantity_of(name) or (declared is not None and not unit.is_molar)
        is_confirmed = len(numbers) >= guessing.FEW and guessing.distance(unit.apply(numbers), column) <= guessing.LIKE
        is_safe = is_known and is_confirmed and unit_key(stated) in ("", unit_key(unit.source))
        question = "Is it a proportion?" if unit.source == "1" else f"Is it in {unit.source}?"
        is_large = max(unit.factor, 1 / unit.factor) >= CLEAR_UNIT_RATIO
        is_unmistakable = bool(unit.offset) or (is_large and (is_known or unit.is_molar))
        is_clear = declared is not None or (is_unmistakable and _fits_without_codes(numbers, column))
        text += f". {question}" + f" {keep}" * (not is_safe or not is_training)
        yield UnitFinding(name, text, tuple(lines), is_training or is_clear, is_safe)
    elif guessing.distance(numbers, column) >= guessing.UNLIKE:
        factor = column.centre / median if median else 0.0
        ratio = max(factor, 1 / factor) if factor > 0 else 0.0
        if 0 < ratio < MIN_UNIT_RATIO:
            return
        is_far = ratio >= MIN_UNIT_RATIO and abs(median - column.centre) > schema.clip * column.scale
        is_rescaled = ratio >= CLEAR_UNIT_RATIO and guessing.distance(numbers * factor, column) <= guessing.LIKE
        line = f"{mapping_line('factor', name, 1)[:-1]}…"
        text += f". If it is in another unit, write {line} with the exact conversion factor"
        text += ": the ratio of these typical values is too rough for that" * bool(ratio) + f". {keep}"
        low, high = column.clipping_range(schema.clip)
        if not is_training and len(numbers) < guessing.FEW and low <= median <= high and not (is_rescaled or stated):
            return  # a few records in the tail of a skewed distribution
        is_serious = is_training and len(numbers) >= guessing.FEW and (is_far or is_rescaled)
        yield (UnitFinding if is_far or is_rescaled else WeakUnitFinding)(name, text, is_serious=is_serious)
    elif stated and column.unit and unit_key(stated) != unit_key(column.unit):
        text = f"is in {stated} here, but in {column.unit} in the schema: add a factor. {keep}"
        yield UnitFinding(name, text, is_serious=schema.version > 1)


def _fits_without_codes(numbers: NDArray[np.float64], column: NumberColumn) -> bool:
    """Whether a unit conversion also fits without the likely missing value codes: 99999 is no weight in grams."""
    codes = [code for code in CODES if not PLAUSIBLE_CODES[0] < code < PLAUSIBLE_CODES[1]]
    return guessing.conversion(numbers[~np.isin(numbers, codes)], column) is not None


def _is_shifted(column: NumberColumn, numbers: NDArray[np.float64]) -> bool:
    """Whether a standardised column has only moved. Near 0, the ratio of two medians says nothing about a unit."""
    if column.unit or quantity_of(column.name) or len(numbers) < guessing.FEW:
        return False
    (median, spread), (low, high) = centre_and_spread(numbers), STANDARD_SPREADS
    is_near_zero = numbers.min() < 0 or column.centre <= column.scale
    has_same_spread = all(low <= one <= high for one in (column.scale, spread / column.scale))
    return bool(is_near_zero and has_same_spread and abs(median - column.centre) <= MAX_SHIFT)


def _check_conversion(
    column: NumberColumn, numbers: NDArray[np.float64], mapping: ColumnMapping, *, is_training: bool
) -> Finding | None:
    """Report a mapped conversion if the numbers fit only without it: it is wrong, or was meant for another file."""
    name = column.name
    factor, offset = mapping.factor.get(name, 1.0), mapping.offset.get(name, 0.0)
    written = (numbers - offset) / factor
    if not guessing.distance(written, column) < guessing.UNLIKE <= guessing.distance(numbers, column):
        return None
    before, after, is_few = float(np.median(written)), float(np.median(numbers)), len(numbers) < guessing.FEW
    # If the scale is as large as the centre, any tiny number is near it. Ratios show that 116 is not about 20000.
    if is_few and not offset and 0 < before < column.centre and column.centre / before > after / column.centre > 1:
        return None
    entries = [entry for entry in (("factor", factor, 1), ("offset", offset, 0)) if entry[1] != entry[2]]
    text = (
        f"is about {_rounded(before)} here, and the schema expects about {_expected(column)}: it fits without the unit "
        "conversion in the column mapping file. If this table is already in the schema's unit, write "
    ) + " and ".join(mapping_line(key, name, neutral) for key, _, neutral in entries)
    if not is_training:
        lines = " and ".join(mapping_line(key, name, value) for key, value, _ in entries)
        text += f". Otherwise {lines} in this table's own mapping confirms the conversion"
    # A few rows to predict may be extreme cases: a child's 70 lb among adults of about 70 kg, or a high income.
    is_in_tail = bool(column.transform) and column.centre < after < column.clipping_range(guessing.UNLIKE)[1]
    is_large = offset != 0 or not 1 / CLEAR_UNIT_RATIO < factor < CLEAR_UNIT_RATIO
    return ConversionFinding(name, text, is_serious=is_training or not is_few or (is_large and not is_in_tail))


def _expected(column: NumberColumn) -> str:
    return f"{text_of(column.centre)} {column.unit}".rstrip()


def _rounded(number: float) -> str:
    return text_of(float(f"{number:.3g}"))
