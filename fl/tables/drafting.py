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

from bflnode.fl.samples import DatasetError, printable

from .columns import CategoryColumn, NumberColumn, SchemaColumn, TargetClass, text_of
from .persons import MAX_CATEGORY_VALUES, is_personal, likely_persons
from .schema import Schema
from .schema_text import schema_text
from .spread import centre_and_spread, stray_zeros
from .table import Column, Table
from .translation import OTHER, distinct
from .units import CONVERSIONS

MIN_ROWS = 5
"""Persons who must have a value before the schema names it: the usual minimum cell size in published statistics."""

MAX_CODES = 5
"""Up to so many different whole numbers are taken for codes, such as 1 to 4 for kinds of pain, not for a quantity."""

MAX_LEVELS = 30
"""Levels of a category that are worth an input each."""

MAX_CLASSES = 20
"""Different values of a target that are taken for classes; with more, it must be cut."""

GAP_SHARE = 0.05
"""From this share of gaps on, "is missing" becomes an input."""

LIMIT_SCALES = 10
"""How far from the centre numbers are believed."""

MAX_VISITS = 20
"""Many values that look like names or record numbers are taken for persons up to this median number of rows each."""

DRAFT_WARNING = (
    "A drafted schema is outside the differential privacy guarantee: its levels and ranges come from the table "
    "without noise. Review it before you share it"
)

_NAME_OR_NUMBER = re.compile(r"[A-ZÀ-Þ][^\W\d]*(?:[-,.' ]+[A-ZÀ-Þ][^\W\d]*)+|\S*\d{4}\S*|\S+@\S+")

_TITLE = f"""\
# The schema shared by all sites. Correct it, then give every site the same file.
# Drafted from one site's table without noise: this file is outside the differential privacy guarantee.
# Numbers are rounded, and values that fewer than {MIN_ROWS} persons have are not named (rows, if no column identifies
# the person). Review every level and range before you share it.
# - Each class lists its target values: ill = [1, 2, 3], or no = ["no", "nein"], or high = {{ at_least = 7 }}.
# - Numeric levels were read as categorical codes. For a numeric column, write centre and scale instead.
# - Add units where numbers have one, such as unit = "mg/dl": other sites are then warned if theirs differ.

"""

_IDENTIFIER = re.compile(r"(.*(^|[^a-z]))?(id|nr|no|number|nummer|index|row|ssn|mrn)([^a-z].*)?", re.IGNORECASE)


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

    def to_text(self) -> str:
        """The file that people edit."""
        others = [f"# {printable(name)} {why}" for name, why in self.left_out.items()]
        end = ["", "# Excluded columns:", *others, ""] if others else []
        return _TITLE + schema_text(self.schema, self.remarks) + "\n".join(end)


def drafted(table: Table, target: str, cuts: Sequence[float] = (), names: Sequence[str] = ()) -> Draft:
    """A schema that fits a table.

    Args:
        table: a site's own.
        target: the column to predict.
        cuts: numbers at which a numeric target is cut into classes.
        names: of the classes, in order; by their values when empty.

    Raises:
        DatasetError: there is no such column, or it can't be cut into classes.
    """
    wanted = table.column(target)
    if wanted.name == table.unit:
        raise DatasetError(f"{wanted.name} is the target: give --unit the column that identifies the person")
    persons = likely_persons(table)
    remarks: dict[str, str] = {}
    left_out: dict[str, str] = {}
    classes = _cut(table, wanted, sorted(set(cuts))) if cuts else _classes(table, wanted, remarks, persons)
    if names:
        if len(names) != len(classes):
            found = ", ".join(one.name for one in classes)
            raise DatasetError(f"{wanted.name} has {len(classes)} classes, not {len(names)}: give names for {found}")
        classes = tuple(replace(one, name=name) for one, name in zip(classes, names, strict=True))
    columns = []
    for own in table.columns:
        if own is wanted:
            continue
        column = drafted_column(own, remarks, persons)
        if own.name == table.unit or (not isinstance(column, str) and is_personal(own)):
            column = "identifies a person"
        if isinstance(column, str):
            left_out[own.name] = column
        else:
            columns.append(column)
    if not columns:
        raise DatasetError(f"{table.path} has no column besides {wanted.name!r} to predict it from")
    return Draft(Schema(target=wanted.name, classes=classes, columns=tuple(columns)), remarks, left_out)


def drafted_column(
    own: Column, remarks: dict[str, str] | None = None, persons: NDArray[np.uint64] | None = None
) -> SchemaColumn | str:
    """The schema's column, or why there is none.

    Args:
        own: a site's.
        remarks: get what was guessed, by column.
        persons: (rows,) keys that are equal within a person; None counts each row as a person.
    """
    remarks = {} if remarks is None else remarks
    texts, places = distinct(own)
    if not len(texts):
        return "is empty here"
    if len(texts) == 1:
        return "is constant at this site"
    if own.is_date:
        return "has dates, which tend to identify the site rather than describe the record"
    gaps = int((places < 0).sum())
    has_indicator = gaps >= max(MIN_ROWS, GAP_SHARE * len(places))
    if own.numbers is None or (len(texts) <= MAX_CODES and not np.any(own.numbers % 1 > 0)):
        counts = _count_persons(places, persons)
        category = _category(own, texts, counts, has_indicator=has_indicator)
        if not isinstance(category, str) and _look_personal(texts, counts):
            return "looks like names or record numbers"
        return category
    if persons is not None and len(np.unique(persons[places >= 0])) < MIN_ROWS:
        return f"has values for fewer than {MIN_ROWS} persons"
    numbers = own.numbers[~np.isnan(own.numbers)]
    if len(texts) == len(numbers) and _IDENTIFIER.fullmatch(own.name) and not np.any(numbers % 1 > 0):
        return "looks like a record identifier"
    return _number(own.name, numbers, remarks, has_indicator=has_indicator)


def _count_persons(places: NDArray[np.int64], persons: NDArray[np.uint64] | None) -> NDArray[np.int64]:
    """For each distinct value, the number of persons who have it."""
    present = places[places >= 0]
    if persons is not None:
        indices = np.unique(persons[places >= 0], return_inverse=True)[1]
        present = np.unique(present * len(places) + indices) // len(places)
    return np.bincount(present)


def _look_personal(texts: list[str], counts: NDArray[np.int64]) -> bool:
    if len(texts) <= MAX_CATEGORY_VALUES or np.median(counts) > MAX_VISITS:
        return False
    return sum(_NAME_OR_NUMBER.fullmatch(text) is not None for text in texts) >= 0.9 * len(texts)


def _category(own: Column, texts: list[str], counts: NDArray[np.int64], *, has_indicator: bool) -> CategoryColumn | str:
    frequent = sorted((place for place in range(len(texts)) if counts[place] >= MIN_ROWS), key=lambda x: -counts[x])
    kept = frequent[:MAX_LEVELS]
    if not kept or counts[kept].sum() < counts.sum() / 2:
        return f"has mostly values that fewer than {MIN_ROWS} persons share"
    # In an order that tells nothing of how frequent they are: numbers come sorted, texts are sorted here.
    levels = [
        texts[place] for place in (sorted(kept) if own.numbers is not None else sorted(kept, key=texts.__getitem__))
    ]
    if len(kept) < len(texts) and OTHER not in levels:
        levels.append(OTHER)
    if len(levels) == 1:
        return "is constant at this site"
    return CategoryColumn(name=own.name, levels=tuple(levels), has_indicator=has_indicator)


def _number(name: str, numbers: NDArray[np.float64], remarks: dict[str, str], *, has_indicator: bool) -> NumberColumn:
    zeros = stray_zeros(numbers)
    if zeros:
        numbers = numbers[numbers != 0]
        has_indicator = has_indicator or zeros >= MIN_ROWS
        remarks[name] = "0 is an outlier and is treated as a missing value; remove `missing` if it is a real value"
    centre, spread = centre_and_spread(numbers)
    scale = _round_number(spread)
    far = LIMIT_SCALES * max(spread, float(np.quantile(numbers, 0.95) - centre) / 1.645)
    return NumberColumn(
        name=name,
        unit=_unit_in(name),
        low=0.0 if numbers.min() >= 0 else _tidy(math.floor((centre - far) / scale) * scale),
        high=_tidy(math.ceil((centre + far) / scale) * scale),
        centre=_tidy(round(centre / scale * 2) * scale / 2),
        scale=scale,
        missing=(0.0,) if zeros else (),
        has_indicator=has_indicator,
    )


def _unit_in(name: str) -> str:
    """The unit that a column's name ends with: "weight (kg)", "body_mass_g"."""
    bracket = re.search(r"[(\[]([^()\[\]]+)[)\]]\s*$", name)
    last = bracket[1].strip() if bracket else re.split(r"[_\s]", name)[-1]
    return last if bracket or (last != name and last in _UNITS) else ""


_UNITS = {conversion.source for conversion in CONVERSIONS}


def _round_number(number: float) -> float:
    """The nearest of 0.1, 0.2, 0.5, 1, 2, 5, 10 and so on."""
    power = 10.0 ** math.floor(math.log10(number))
    return _tidy(power * min((1, 2, 5, 10), key=lambda digit: abs(math.log(number / power / digit))))


def _tidy(number: float) -> float:
    """Without what binary fractions leave behind: 0.3 for 0.30000000000000004."""
    return float(f"{number:.9g}")


def _classes(
    table: Table, target: Column, remarks: dict[str, str], persons: NDArray[np.uint64]
) -> tuple[TargetClass, ...]:
    """A class for each value that several persons have."""
    texts, places = distinct(target)
    counts = _count_persons(places, persons)
    names = [text for text, count in zip(texts, counts, strict=True) if count >= MIN_ROWS]
    if target.numbers is not None and len(texts) > MAX_CLASSES:
        raise DatasetError(
            f"{table.path}: {target.name} has {len(texts)} different numbers: bin it into classes, for example with "
            f"--cut {text_of(_round_number(abs(float(np.nanmedian(target.numbers))) or 1.0))}"
        )
    if len(names) < 2 or len(names) > MAX_CLASSES:
        raise DatasetError(
            f"{table.path}: {target.name} has {len(names)} values with {MIN_ROWS} or more persons each, but only 2 to "
            f"{MAX_CLASSES} can be classes: name another --target, or draft from a site that has all classes"
        )
    if len(names) < len(texts):
        remarks[names[-1]] = "rarer values aren't named here: add them to a class, or their rows are left out"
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
