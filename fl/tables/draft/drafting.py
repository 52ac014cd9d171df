"""A first schema from one site's own table, for its person to correct and all sites to share.

A draft is computed without noise, so it is outside the differential privacy guarantee. To limit what it reveals,
numbers are rounded, identifiers are left out, and levels and classes are values that several persons have.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import MAX_CLASS_NAME, DatasetError, printable
from bflnode.fl.models.architectures import MAX_ROW
from bflnode.fl.support.bulk import FIRST_ROWS, has_distinct
from bflnode.fl.support.characters import is_printable
from bflnode.fl.tables.checks.code_hints import with_hints
from bflnode.fl.tables.checks.number_checks import is_likely_code
from bflnode.fl.tables.readers.gaps import codes_among
from bflnode.fl.tables.readers.kinds import CATEGORY_QUESTION
from bflnode.fl.tables.schemas.columns import (
    ASINH,
    MAX_NAME,
    CategoryColumn,
    NumberColumn,
    SchemaColumn,
    TargetClass,
    comparable,
    text_of,
)
from bflnode.fl.tables.schemas.findings import are_many
from bflnode.fl.tables.schemas.mapping import EMPTY_MAPPING
from bflnode.fl.tables.schemas.persons import MAX_CATEGORY_VALUES, count_persons, is_personal, likely_persons
from bflnode.fl.tables.schemas.schema import LATEST_VERSION, Schema
from bflnode.fl.tables.schemas.schema_text import schema_text, toml_key, toml_value
from bflnode.fl.tables.schemas.translation import distinct, translated, translated_labels
from bflnode.fl.tables.values.cells import match_keys
from bflnode.fl.tables.values.spread import STRAY_SPREADS, centre_and_spread, is_zero_isolated, stray_zeros
from bflnode.fl.tables.values.table import MIN_PERSONS, Column, Table
from bflnode.fl.tables.values.units import quantity_of, stated_unit

from . import semantics
from .categories import frequent_category, is_name, look_personal, merge_remark
from .draft_options import AUTOMATIC, DraftOptions
from .events import with_evident_event, with_named_event
from .leakage import leakage_warning, numeric_leakage_warning
from .level_choices import missing_word_remark, na_remark, with_reference, without_na

MIN_ROWS = MIN_PERSONS
"""Persons who must have a value before the schema names it: the usual minimum cell size in published statistics."""

MAX_CODES = 5
"""Up to so many different whole numbers are taken for codes, such as 1 to 4 for kinds of pain, not for a quantity."""

MAX_CLASSES = 20
"""Different values of a target that are taken for classes; more numbers make it a numeric target."""

MAX_GRADES = 10
"""A target with more different numbers, such as a grade of 0 to 20, gets a remark that it may be a quantity."""

MAX_ANALYSIS_LEVELS = 100
"""Levels of a covariate in an analysis, each of which gets a coefficient."""

MAX_OUTCOME_SPREADS = 4
"""An outcome's scale is its standard deviation up to so many robust spreads, which limits the effect of outliers."""

GAP_SHARE = 0.05
"""From this share of gaps on, "is missing" becomes an input."""


TAIL_SCALES, TAIL_SHARE = 4, 0.005
"""A column is heavy-tailed with this proportion of values beyond so many scales; a normal one has 0.00006."""

MAGNITUDES = (1e-30, 1e30)
"""The smallest scale and the largest value of a drafted column: exported models compute in float32."""

DRAFT_WARNING = (
    "A drafted schema is outside the differential privacy guarantee: its levels and ranges come from the table "
    "without noise. Review it before you share it"
)

_RARE_CLASSES = "rows with rarer values than these classes are left out, unless you add those values to a class"

_NAMES_RARE_VALUE = f"lists a value that fewer than {MIN_ROWS} persons have: check that you may share it"

_TITLE = f"""\
# {{subject}}. Correct it, then give every site the same file.
# Drafted from one site's table without noise: this file is outside the differential privacy guarantee.
# Numbers are rounded, and values that fewer than {MIN_ROWS} persons have are not named (rows, if no column identifies
# the person), except in a draft for an analysis. Review every level and range before you share it.
{{classes}}\
# - Numeric levels were read as categorical codes. For a numeric column, write centre and scale instead.
# - Add units where numbers have one, such as unit = "mg/dl": other sites are then warned if theirs differ.
# - Extreme values are clipped. Add low and high only for impossible values, which then count as missing.
# - Numbers under `suspect` stop an import. Rename the key to `missing` if they are missing value codes.
# - The hints `codes`, `rises_with` (what goes with higher values, or with the second level) and `rare` (a value of at
#   most a fifth of the persons) only detect other codings. You may remove them.

"""

_CLASSES = (
    '# - Each class lists its target values: ill = [1, 2, 3], or no = ["no", "nein"], or high = { at_least = 7 }.\n'
)
_SCHEMA_TITLE = _TITLE.format(subject="The schema shared by all sites", classes=_CLASSES)
_DICTIONARY_TITLE = _TITLE.format(
    subject="The data dictionary shared by all sites; each task names its target", classes=""
)


@dataclass(frozen=True, slots=True)
class Draft:
    """A schema with what its person should know.

    Attributes:
        schema: to correct.
        remarks: by column, what was guessed.
        left_out: by column of the table, why it isn't in the schema.
    """

    schema: Schema
    remarks: Mapping[str, str] = field(default_factory=dict)
    left_out: Mapping[str, str] = field(default_factory=dict)

    def decisions(self) -> list[str]:
        """List the excluded columns and the remarks, one line each. The table's check reports rare classes."""
        excluded = [f"left out: {printable(name)} {why}" for name, why in self.left_out.items()]
        return [*excluded, *(f"{name}: {remark}" for name, remark in self.remarks.items() if remark != _RARE_CLASSES)]

    def to_text(self) -> str:
        """The file that people edit."""
        others = [f"# {printable(name)} {why}" for name, why in self.left_out.items()]
        end = ["", "# Excluded columns:", *others, ""] if others else []
        title = _DICTIONARY_TITLE if self.schema.is_dictionary else _SCHEMA_TITLE
        return title + schema_text(self.schema, self.remarks) + "\n".join(end)


def drafted(
    table: Table,
    target: str,
    cuts: Sequence[float] = (),
    names: Sequence[str] = (),
    *,
    options: DraftOptions = AUTOMATIC,
) -> Draft:
    """A schema that fits a table.

    Args:
        table: a site's own.
        target: the column to predict; empty for a data dictionary.
        cuts: numbers at which a numeric target is cut into classes.
        names: of the classes, in order; by their values when empty.
        options: the kind of target, and the input columns.

    Raises:
        DatasetError: there is no such column, or it can't be cut into classes.
    """
    table = table.in_units(stored=False)
    if not target:
        if cuts or names or options.time or options.event or options.regression is not None:
            raise DatasetError("a data dictionary has no target, classes or survival time: give --outcome for a schema")
        return _drafted_dictionary(table, options.resolve(table, target))
    wanted = table.column(target)
    if wanted.name == table.unit:
        raise DatasetError(f"{wanted.name} is the target: give --unit the column that identifies the person")
    options, persons = options.resolve(table, target), likely_persons(table)
    remarks: dict[str, str] = {}
    left_out: dict[str, str] = {}
    classes, numeric_target, time = tuple[TargetClass, ...](), None, None
    if _is_regression(wanted, options, has_classes=bool(cuts or names or options.time or options.event)):
        numeric_target = drafted_outcome(table, wanted.name, remarks, persons)
        if options.regression is None:
            _remark(remarks, wanted.name, "drafted as a numeric target (regression); for classes, give --cut")
    elif cuts:
        classes = _cut(table, wanted, sorted(set(cuts)))
    else:
        known = without_na(table, wanted)
        classes = _classes(table, known, remarks, persons, 1 if options.for_analysis else MIN_ROWS)
        if options.regression is None and len(classes) > MAX_GRADES and wanted.numbers is not None:
            _remark(remarks, wanted.name, f"drafted as {len(classes)} classes; for a quantity, give --regression")
        _remark(remarks, wanted.name, "" if known is wanted else na_remark(wanted.name))
        _remark(remarks, wanted.name, missing_word_remark(table, wanted.name, [one.name for one in classes]))
    if names:
        if len(names) != len(classes):
            found = ", ".join(one.name for one in classes)
            raise DatasetError(f"{wanted.name} has {len(classes)} classes, not {len(names)}: give names for {found}")
        classes = tuple(replace(one, name=name) for one, name in zip(classes, names, strict=True))
    classes = _event_last(wanted.name, classes, options, remarks)
    if options.time:
        time = drafted_outcome(table, options.time, remarks, persons)
        _remark(remarks, time.name, f"the time until the event {wanted.name} = {classes[1].name}")
    columns, values = _inputs(table, wanted, persons, options, remarks=remarks, left_out=left_out)
    if options.for_trees and sum(len(one.features) + 1 for one in columns) > MAX_ROW:  # trees add indicators
        return drafted(table, target, cuts, names, options=replace(options, for_trees=False))
    if not columns:
        reasons = "".join(f"; {printable(name)} {why}" for name, why in list(left_out.items())[:3])
        raise DatasetError(f"{table.path} has no column besides {wanted.name!r} to predict it from{reasons}")
    references = options.reference_levels(table)
    columns = [with_reference(one, references[one.name]) if one.name in references else one for one in columns]
    schema = Schema(
        target=wanted.name,
        classes=classes,
        columns=tuple(columns),
        version=LATEST_VERSION,
        numeric_target=numeric_target,
        time=time,
    )
    if options.for_trees and options.fits is not None and not options.fits(schema):
        return drafted(table, target, cuts, names, options=replace(options, for_trees=False))
    table = replace(table, parsed=values)
    for name, warning in _leakage_warnings(table, schema).items():
        if warning:
            _remark(remarks, name, warning)
    remarks = {name: text for name, text in remarks.items() if name not in left_out}
    return Draft(with_hints(schema, table), remarks, left_out)


def _drafted_dictionary(table: Table, options: DraftOptions) -> Draft:
    remarks, left_out = dict[str, str](), dict[str, str]()
    if options.for_analysis:  # any binary column may become a task's outcome, which needs levels
        chosen = (own for own in table.columns if own.name in (options.columns or [own.name]))
        binary = [own.name for own in chosen if own.name not in (*options.numeric, table.unit) and _is_binary(own)]
        options = replace(options, categorical=(*options.categorical, *binary))
    columns, values = _inputs(table, None, likely_persons(table), options, remarks=remarks, left_out=left_out)
    if not columns:
        reasons = "".join(f"; {printable(name)} {why}" for name, why in list(left_out.items())[:3])
        raise DatasetError(f"{table.path} has no usable column{reasons}")
    references = options.reference_levels(table)
    columns = [with_reference(one, references[one.name]) if one.name in references else one for one in columns]
    schema = Schema(target="", classes=(), columns=tuple(columns), version=LATEST_VERSION)
    remarks = {name: text for name, text in remarks.items() if name not in left_out}
    return Draft(with_hints(schema, replace(table, parsed=values)), remarks, left_out)


def _is_binary(own: Column) -> bool:
    if own.numbers is None or own.is_date:
        return False
    values = np.unique(own.numbers[~np.isnan(own.numbers)])
    return len(values) == 2 and not np.any(values % 1)


def _leakage_warnings(table: Table, schema: Schema) -> dict[str, str]:
    inputs = (translated(table, column, EMPTY_MAPPING) for column in schema.columns)
    if schema.numeric_target is not None:
        target = translated(table, schema.numeric_target, EMPTY_MAPPING)
        return {found.column.name: numeric_leakage_warning(found, target) for found in inputs}
    labels, _ = translated_labels(table, schema, EMPTY_MAPPING)
    return {found.column.name: leakage_warning(found, labels, schema.target) for found in inputs}


def _is_regression(target: Column, options: DraftOptions, *, has_classes: bool) -> bool:
    if options.regression and has_classes:
        raise DatasetError("regression has no classes and no survival time: omit --cut, --classes, --event and --time")
    if options.regression is not None or has_classes:
        return bool(options.regression)
    if target.numbers is None or target.is_date or semantics.is_code(target):
        return False
    return len(np.unique(target.numbers[~np.isnan(target.numbers)])) > MAX_CLASSES


def drafted_outcome(table: Table, name: str, remarks: dict[str, str], persons: NDArray[np.uint64]) -> NumberColumn:
    """Draft a numeric target or a survival time; raises `DatasetError` if the column cannot be one."""
    own = semantics.with_numeric_labels(semantics.with_limits(table.column(name), table.structure.likely_decimal))
    if own.numbers is None or own.is_date:
        kind = "dates" if own.is_date else "text values"
        raise DatasetError(f"{table.path}: {own.name} has {kind}: name a numeric column, such as a duration in days")
    column = _number(own, remarks, persons)
    if isinstance(column, str):
        raise DatasetError(f"{table.path}: {own.name} {column}: draft from a larger site")
    numbers = own.numbers[(np.abs(own.numbers) <= MAGNITUDES[1]) & ~np.isin(own.numbers, column.suspect)]
    deviation = float(numbers.std()) if len(numbers) else 0.0
    scale = _round_number(min(max(deviation, column.scale), MAX_OUTCOME_SPREADS * column.scale))
    return replace(column, scale=scale, transform="", has_indicator=False)


def _event_last(
    target: str, classes: tuple[TargetClass, ...], options: DraftOptions, remarks: dict[str, str]
) -> tuple[TargetClass, ...]:
    """Order the classes for survival data and logistic regression, which take the second for the event."""
    if options.event:
        others, event = with_named_event(target, classes, options.event)
        if len(classes) > 2:
            _remark(
                remarks, target, f"{', '.join(others.values)} count as {'censored' if options.time else others.name}"
            )
        return others, event
    if options.time or (options.for_analysis and not options.is_descriptive and len(classes) == 2):
        return with_evident_event(target, classes, is_survival=bool(options.time))
    return classes


def _inputs(
    table: Table,
    target: Column | None,
    persons: NDArray[np.uint64],
    options: DraftOptions,
    *,
    remarks: dict[str, str],
    left_out: dict[str, str],
) -> tuple[list[SchemaColumn], dict[str, Column]]:
    """Draft the input columns, and return their values by name; fills in `remarks` and `left_out`."""
    columns, values = list[SchemaColumn](), dict[str, Column]()
    taken, features = {comparable("" if target is None else target.name), comparable(options.time)}, 0
    is_limited = target is not None and not options.for_trees  # a draft for trees gives up levels first
    questioned = {doubt.column for doubt in table.doubts}
    mixed = {doubt.column for doubt in table.doubts if CATEGORY_QUESTION in doubt.question} - {*options.categorical}
    for own in map(table.column, options.columns) if options.columns else table.columns:
        if own is target or own.name == options.time or own.name in options.exclude:
            continue
        is_requested = options.is_requested(own.name)
        if not is_requested and (own.name == table.unit or is_personal(own) or semantics.is_birthday_part(own.name)):
            left_out[own.name] = "identifies a person"
            continue
        if not is_requested and (first := _repeated_column(table, own)) is not None:
            left_out[own.name] = f"is a copy of {printable(first.name)}"
            continue
        derived = {name: one for name, one in semantics.derived_columns(table, own) if not table.has(name)}
        # The reader asks about censored values and missing value codes unless the column mapping settles them.
        is_open = own.raw is None or own.name in questioned
        plain = semantics.with_limits(own, table.structure.likely_decimal) if is_open else own
        for name, found in (derived or {own.name: semantics.with_numeric_labels(plain)}).items():
            column: SchemaColumn | str
            if not is_name(name) or not is_name(found.name):
                column = f"needs a name of at most {MAX_NAME} printable characters: rename it"
            elif comparable(name) in taken:
                column = "has the name of another column, apart from letter case: rename it"
            elif derived:
                column = _number(replace(found, name=name), remarks, persons, source=found.name)
            else:
                known = without_na(table, found)
                column = drafted_column(known, remarks, persons, guess_codes=is_open, options=options)
                if isinstance(column, CategoryColumn):
                    _remark(remarks, name, missing_word_remark(table, name, column.levels))
                    if name in mixed:  # the reader's question is not asked once a schema has the levels
                        _remark(remarks, name, "has text among its numbers or dates: check that it is categorical")
                    if known is not found:
                        column = replace(column, missing=("NA",))
                        _remark(remarks, name, na_remark(name))
            if is_limited and not isinstance(column, str) and features + len(column.features) > MAX_ROW:
                column = f"would exceed the limit of {MAX_ROW} features"
            if isinstance(column, str):
                if is_requested:
                    raise DatasetError(
                        f"{table.path}: {printable(name)} {column}. Omit it, or add it to the schema by hand"
                    )
                left_out[name] = column
                continue
            columns.append(column)
            taken.add(comparable(name))
            values[name], features = found, features + len(column.features)
    return columns, values


def _repeated_column(table: Table, own: Column) -> Column | None:
    """Return the earlier column with the same heading and values, as a join of two tables leaves it."""
    renamed = re.fullmatch(r"(.+) \([0-9]+\)", own.name)
    if renamed is None:
        return None
    try:
        first = table.column(renamed[1])
    except DatasetError:
        return None
    (values, codes), (own_values, own_codes) = distinct(first), distinct(own)
    return first if np.array_equal(values, own_values) and np.array_equal(codes, own_codes) else None


def _remark(remarks: dict[str, str], name: str, text: str) -> None:
    if text:
        remarks[name] = f"{remarks[name]}; {text}" if name in remarks else text


def drafted_column(
    own: Column,
    remarks: dict[str, str] | None = None,
    persons: NDArray[np.uint64] | None = None,
    *,
    guess_codes: bool = True,
    options: DraftOptions = AUTOMATIC,
) -> SchemaColumn | str:
    """The schema's column, or why there is none.

    Args:
        own: a site's.
        remarks: get what was guessed, by column.
        persons: (rows,) keys that are equal within a person; None counts each row as a person.
        guess_codes: whether outliers such as 999 are listed as suspected missing value codes.
        options: the user's choices, resolved for the column's table.
    """
    remarks = {} if remarks is None else remarks
    is_requested, is_categorical = options.is_requested(own.name), own.name in options.categorical
    # Naming each value of a measurement is slow, and the first rows show that there are too many for codes.
    is_measured = not is_categorical and _has_many_numbers(own) and not semantics.is_code(own)
    texts, places = _merged_values(own.take(np.arange(FIRST_ROWS)) if is_measured else own)
    if not texts:
        return "is empty here"
    if semantics.is_birth_date(own):
        source = toml_value(f"years({own.name}, 2025-01-01)")
        return (
            f"has birth dates; if the schema lacks an age, add age = {{ source = {source}, centre = 50, scale = 20 }}"
        )
    if own.is_date:
        return "has dates, which tend to identify the site rather than describe the record"
    if not is_requested and (reason := _why_uninformative(own, texts, places)):
        return reason
    if own.name in options.numeric and own.numbers is None:
        return f"has text values: list them as missing.{toml_key(own.name)} in the column mapping file"
    is_numeric, most_codes = own.name in options.numeric, 2 if options.for_analysis else MAX_CODES
    is_code = not (is_categorical or is_numeric) and len(texts) > most_codes and semantics.is_code(own)
    if own.numbers is not None and not is_code and not is_categorical:
        if len(texts) > MAX_CODES or np.any(own.numbers % 1 > 0) or semantics.is_quantity(own.name):
            return _number(own, remarks, persons, guess_codes=guess_codes)
        if options.for_analysis and len(texts) > 2 and not is_numeric:
            _remark(remarks, own.name, "read as a quantity; for a coefficient per level, name it in --categorical")
        if is_numeric or options.for_analysis or (is_requested and len(texts) == 1):
            column = _number(own, remarks, persons, guess_codes=guess_codes)
            # On a smaller scale, the 0 of a binary column that is mostly 1 would look like a missing value code.
            return column if isinstance(column, str) else replace(column, scale=max(column.scale, 1), transform="")
    counts, has_indicator = count_persons(places, persons), len(texts) > 1 and _needs_indicator(places < 0)
    category = frequent_category(own, texts, counts, is_code=is_code, for_trees=options.for_trees)
    if options.for_analysis and (is_requested or not isinstance(category, str)):
        category = _complete_category(own, texts, counts, remarks)
    elif not isinstance(category, str):
        category = replace(category, has_indicator=has_indicator)
        _remark(remarks, own.name, merge_remark(category, texts, counts, places, for_trees=options.for_trees))
    if is_code and not isinstance(category, str):
        _remark(remarks, own.name, "read as codes because of its name; for a quantity, write centre and scale")
    return category


def _has_many_numbers(own: Column) -> bool:
    if own.numbers is None or len(own.numbers) <= FIRST_ROWS:
        return False
    first = own.numbers[:FIRST_ROWS]
    return has_distinct(first[~np.isnan(first)], MAX_CODES + 1)


def _why_uninformative(own: Column, texts: list[str], places: NDArray[np.int64]) -> str:
    if semantics.has_compact_dates(own):
        return "has dates written as numbers, such as 20240131: export them as 2024-01-31 to compute an age"
    if len(texts) == 1 and not _needs_indicator(places < 0):
        return "is constant at this site"
    if semantics.is_split(texts):
        return "marks a train/test split"
    return "looks like a record identifier" if semantics.is_record_identifier(own) else ""


def _complete_category(
    own: Column, texts: list[str], counts: NDArray[np.int64], remarks: dict[str, str]
) -> CategoryColumn | str:
    """A category with all its levels in ascending order; the first is an analysis's reference level."""
    if len(texts) > MAX_ANALYSIS_LEVELS or not all(map(is_name, texts)):
        return f"has over {MAX_ANALYSIS_LEVELS} levels, or one that is too long or unprintable: group them"
    if look_personal(texts, counts) or (len(texts) > MAX_CATEGORY_VALUES and np.median(counts) < 2):
        return "looks like names or record numbers"
    if counts.min() < MIN_ROWS:
        _remark(remarks, own.name, _NAMES_RARE_VALUE)
    if len(texts) == 1:
        _remark(remarks, own.name, "has one level at this site: add the other sites' levels")
    return CategoryColumn(name=own.name, levels=tuple(texts if own.numbers is not None else sorted(texts)))


def _merged_values(own: Column) -> tuple[list[str], NDArray[np.int64]]:
    """As `distinct`, but with one value for all spellings that a schema cannot tell apart."""
    texts, places = distinct(own)
    if own.numbers is not None:
        return texts, places
    first: dict[str, int] = {}
    indices = [first.setdefault(key, index) for index, key in enumerate(match_keys(texts))]
    kept, merged = np.unique(np.array(indices, np.int64), return_inverse=True)
    return [texts[index] for index in kept], np.append(merged, -1)[places]


def _needs_indicator(is_missing: NDArray[np.bool_]) -> bool:
    return bool(is_missing.sum() >= max(MIN_ROWS, GAP_SHARE * len(is_missing)))


def _number(
    own: Column,
    remarks: dict[str, str],
    persons: NDArray[np.uint64] | None,
    *,
    source: str = "",
    guess_codes: bool = True,
) -> NumberColumn | str:
    assert own.numbers is not None, "the column is numeric"
    is_known = np.isfinite(own.numbers)
    if persons is not None and not has_distinct(persons[is_known], MIN_ROWS):
        return f"has values for fewer than {MIN_ROWS} persons"
    codes = [code for code, rows in codes_among(own) if guess_codes and is_likely_code(code, rows, len(own.numbers))]
    numbers = own.numbers[is_known & ~np.isin(own.numbers, codes)].clip(-MAGNITUDES[1], MAGNITUDES[1])
    if _is_zero_a_code(own.name, numbers):
        codes, numbers = [0.0, *codes], numbers[numbers != 0]
    if source:
        _remark(remarks, own.name, f"computed as {source}")
    for code in codes:
        _remark(remarks, own.name, suspect_remark(code))
    centre, scale = _standardisation(numbers)
    distances = np.abs(numbers - centre) / scale
    return NumberColumn(
        name=own.name,
        unit=stated_unit(own),
        centre=centre,
        scale=scale,
        transform=ASINH if np.mean(distances > TAIL_SCALES) >= TAIL_SHARE else "",
        suspect=tuple(codes),
        has_indicator=_needs_indicator(~is_known) or int(is_known.sum()) - len(numbers) >= MIN_ROWS,
        source=source,
    )


def suspect_remark(code: float) -> str:
    """The draft's question about a suspected missing value code."""
    return f"{text_of(code)} is an outlier, which stops an import; if it means missing, rename `suspect` to `missing`"


def _is_zero_a_code(name: str, numbers: NDArray[np.float64]) -> bool:
    """Whether 0 seems to mean "not measured". In a column that is mostly 0, it is the normal amount."""
    zeros = int(np.count_nonzero(numbers == 0))
    if not 0 < zeros < len(numbers) / 2:
        return False
    centre, scale = _standardisation(numbers)
    if centre > STRAY_SPREADS * scale and are_many(zeros, len(numbers)):
        return True
    # A rare 0 in an unknown quantity, such as an Apgar score, may be the sickest patient: `number_checks` asks.
    return bool(quantity_of(name) and stray_zeros(numbers)) and is_zero_isolated(numbers, centre)


def _standardisation(numbers: NDArray[np.float64]) -> tuple[float, float]:
    """Return a rounded centre and scale."""
    centre, spread = centre_and_spread(numbers)
    scale = _round_number(max(spread or abs(centre) or 1.0, abs(centre) * 1e-7, MAGNITUDES[0]))
    return _tidy(round(centre / scale * 2) * scale / 2), scale


def _round_number(number: float) -> float:
    """The nearest of 0.1, 0.2, 0.5, 1, 2, 5, 10 and so on."""
    power = 10.0 ** math.floor(math.log10(number))
    return _tidy(power * min((1, 2, 5, 10), key=lambda digit: abs(math.log(number / power / digit))))


def _tidy(number: float) -> float:
    """Without what binary fractions leave behind: 0.3 for 0.30000000000000004."""
    return float(f"{number:.9g}")


def _classes(
    table: Table, target: Column, remarks: dict[str, str], persons: NDArray[np.uint64], min_persons: int
) -> tuple[TargetClass, ...]:
    """A class for each value that at least `min_persons` have."""
    texts, places = _merged_values(target)
    counts = count_persons(places, persons)
    names = [text for text, count in zip(texts, counts, strict=True) if count >= min_persons]
    if target.numbers is not None and len(texts) > MAX_CLASSES:
        raise DatasetError(
            f"{table.path}: {target.name} has {len(texts)} different numbers: bin it into classes, for example with "
            f"--cut {text_of(_round_number(abs(float(np.nanmedian(target.numbers))) or 1.0))}, or give --regression"
        )
    if len(names) < 2 or len(names) > MAX_CLASSES:
        remedy = "draft from a site that has all classes"
        if len(names) > MAX_CLASSES:
            example = f'value.{toml_key(target.name)}.{toml_key(names[-1])} = "GROUP"'
            remedy = f"group its values in the column mapping file, with lines such as {printable(example)}"
        raise DatasetError(
            f"{table.path}: {target.name} has {len(names)} values with {min_persons} or more persons each, but only "
            f"2 to {MAX_CLASSES} can be classes: name another --outcome, or {remedy}"
        )
    if counts[counts >= MIN_ROWS].sum() < counts.sum() / 2:
        raise DatasetError(
            f"{table.path}: most values of {target.name} are too rare to be classes: group them, or change --outcome"
        )
    if unusable := [name for name in names if len(name) > MAX_CLASS_NAME or not is_printable(name)]:
        raise DatasetError(
            f"{table.path}: {target.name} has the value {printable(unusable[0])!r}: shorten class names to "
            f"{MAX_CLASS_NAME} printable characters"
        )
    if len(names) < len(texts):
        remarks[names[-1]] = _RARE_CLASSES
    elif counts.min() < MIN_ROWS:
        remarks[texts[int(counts.argmin())]] = _NAMES_RARE_VALUE
    ordered = names if target.numbers is not None else sorted(names)
    return tuple(TargetClass(name=name, values=(name,)) for name in ordered)


def _cut(table: Table, target: Column, cuts: Sequence[float]) -> tuple[TargetClass, ...]:
    """Classes of numbers between cuts."""
    if target.numbers is None:
        raise DatasetError(f"{table.path}: {target.name} has text values, which --cut cannot bin: omit --cut")
    first, last = (text_of(cuts[0]), text_of(cuts[-1]))
    between = (
        TargetClass(name=f"{text_of(low)} to {text_of(high)}", at_least=low, below=high) for low, high in pairwise(cuts)
    )
    classes = (
        TargetClass(name=f"below {first}", below=cuts[0]),
        *between,
        TargetClass(name=f"from {last}", at_least=cuts[-1]),
    )
    for one in classes:
        least, end = one.range
        if not ((least <= target.numbers) & (target.numbers < end)).any():
            raise DatasetError(
                f"{table.path}: {target.name} has no values {one.name}: change --cut, or draft from a site that has "
                "some"
            )
    return classes
