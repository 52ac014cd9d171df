"""What a site's person probably means: which column, which unit, which value. All of it is shown before it counts."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from difflib import SequenceMatcher

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.schemas.columns import DATE, NumberColumn, SchemaColumn, comparable
from bflnode.fl.tables.schemas.translation import OTHER, distinct
from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.spread import centre_and_spread
from bflnode.fl.tables.values.table import Column, name_key
from bflnode.fl.tables.values.units import CONVERSIONS, Conversion, is_known_unit, quantity_of, split_unit, unit_key

UNLIKE = 3.0
"""From this distance on (`distance`), numbers are in another unit, or of another thing."""

LIKE = 1.5
"""Up to this distance, numbers could be of the same thing in the same unit."""

LIKE_NAMES = 0.75
"""Part of two names' letters that they share in order."""

LIKE_LEVELS = 0.8
"""Part of a column's different values that are levels of the schema."""

FEW = 10
"""Fewer numbers say nothing about how far they usually spread."""

MIN_STEM = 3
"""Letters that tell a name by its beginning: `chol` is cholesterol."""

MAX_NAME_PAIRS = 10_000
"""Pairs of unmatched columns whose spelling is compared; beyond this only equivalent names match, in linear time."""

MAX_VALUE_PAIRS = 400
"""Pairs of unmatched columns whose values are compared; among more, similar values are a coincidence."""

SAMPLE_ROWS = 1000
"""Evenly spaced rows that represent a column in that comparison."""

_OPPOSITES = tuple(
    tuple(frozenset(side.split()) for side in sides)
    for sides in (
        (
            "yes y true t 1 ja j oui o sí si s sim tak da да positive positiv pos + present vorhanden",
            "no n false f 0 nein non não nie nej nee нет negative negativ neg - absent none keine",
        ),
        (
            "male m man männlich mann homme masculin h hombre masculino uomo maschio mężczyzna mannelijk муж м",
            "female f w woman weiblich frau femme féminin mujer femenino donna femmina kobieta k vrouwelijk жен ж",
        ),
    )
)
"""Pairs of words, with what else they are called."""


def distance(numbers: NDArray[np.float64], column: NumberColumn) -> float:
    """How unlike the schema's some numbers are: in scales from its centre, and in how far they spread."""
    centre, spread = centre_and_spread(numbers)
    # If most values are equal, the spread comes from a few others and varies widely between samples.
    has_spread = spread and len(numbers) >= FEW and np.mean(numbers == centre) < 0.5
    stretch = math.log(spread) - math.log(column.scale) if has_spread else 0.0
    return abs(centre - column.centre) / column.scale + abs(stretch)


def conversion(numbers: NDArray[np.float64], column: NumberColumn) -> Conversion | None:
    """What takes numbers to the schema's unit; None where they are like it as they are, or like nothing known."""
    if not len(numbers) or distance(numbers, column) < UNLIKE:
        return None
    known = _conversions_to(column)
    named = [one for one in known if one.what == quantity_of(column.name)]
    # A few extreme values fit some power of ten by chance.
    for candidates in (named, known if len(numbers) >= FEW or not named else []):
        found = min(candidates, key=lambda one: distance(one.apply(numbers), column), default=None)
        if found is not None and distance(found.apply(numbers), column) <= LIKE:
            return found
    return None


def stated_conversion(numbers: NDArray[np.float64], column: NumberColumn, unit: str) -> Conversion | None:
    """Return the conversion from the unit that a table states to the schema's unit, if one is known."""
    if unit and column.unit:
        known = [one for one in _conversions_to(column) if unit_key(one.source) == unit_key(unit)]
    elif unit == "%" and distance(numbers / 100, column) < UNLIKE <= distance(numbers, column):
        known = [one for one in CONVERSIONS if one.target == "1"]
    else:
        return None
    return min(known, key=lambda one: distance(one.apply(numbers), column), default=None)


def _conversions_to(column: NumberColumn) -> list[Conversion]:
    quantity, unit = quantity_of(column.name), unit_key(column.unit)
    if not unit:
        return [one for one in CONVERSIONS if are_alike(one.what, quantity or column.name)]
    known = [one for one in CONVERSIONS if unit_key(one.target) == unit]
    return [one for one in known if not one.is_molar or quantity in ("", one.what)]


def columns(wanted: Sequence[SchemaColumn], unused: Sequence[Column]) -> Mapping[str, Column]:
    """Which of a site's columns has another name in the schema: by names that are alike, else by values.

    Args:
        wanted: columns of the schema that weren't found.
        unused: columns of the site that the schema doesn't name.

    Returns:
        By name in the schema; none where several are possible.
    """
    by_meaning = defaultdict[str, list[Column]](list)
    for own in unused:
        by_meaning[name_meaning(own.name)].append(own)
    found = _unambiguous({one.name: by_meaning[name_meaning(one.name)] for one in wanted})
    wanted, unused = _unmatched(wanted, unused, found)
    if len(wanted) * len(unused) <= MAX_NAME_PAIRS:
        found |= _unambiguous({one.name: [own for own in unused if are_alike(own.name, one.name)] for one in wanted})
        wanted, unused = _unmatched(wanted, unused, found)
    if len(wanted) * len(unused) <= MAX_VALUE_PAIRS:
        found |= _unambiguous({one.name: [own for own in unused if _could_be(_sample(own), one)] for one in wanted})
    return found


def name_meaning(name: str) -> str:
    """Return a key that is equal for names that differ only in a known unit, abbreviation or translation."""
    rest, unit = split_unit(name)
    if unit and not is_known_unit(unit):
        return name_key(name)
    return quantity_of(name) or name_key(rest)


def _unmatched(
    wanted: Sequence[SchemaColumn], unused: Sequence[Column], found: Mapping[str, Column]
) -> tuple[list[SchemaColumn], list[Column]]:
    taken = {own.name for own in found.values()}
    return [one for one in wanted if one.name not in found], [own for own in unused if own.name not in taken]


def _sample(own: Column) -> Column:
    cells = own.texts if own.numbers is None else own.numbers
    assert cells is not None, "a column has numbers or texts"
    return own.take(np.arange(0, len(cells), max(1, len(cells) // SAMPLE_ROWS)))


def are_safe_values(meant: Mapping[str, str]) -> bool:
    """Whether a result of `values` is unambiguous.

    A single character needs its opposite beside it: 1 may belong to a 1/2 coding, and M may be "mujer".
    """
    return bool(meant) and (all(len(value) > 1 for value in meant) or len(meant) == len(set(meant.values())) == 2)


def values(strange: Iterable[str], levels: Iterable[str]) -> Mapping[str, str]:
    """What the schema calls some of a site's values, where both have opposites such as yes and no; else empty."""
    known = {comparable(level): level for level in levels}
    for sides in _OPPOSITES:
        meant = [[level for name, level in known.items() if name in side] for side in sides]
        found = {value: place for value in strange for place, side in enumerate(sides) if comparable(value) in side}
        if found.keys() == set(strange) and all(len(names) == 1 for names in meant):
            return {value: meant[place][0] for value, place in found.items()}
    return {}


def are_synonyms(one: str, other: str) -> bool:
    """Whether both values are known spellings of the same word, such as "no" and "N"."""
    return any({comparable(one), comparable(other)} <= side for sides in _OPPOSITES for side in sides)


def are_alike(one: str, other: str) -> bool:
    """Whether two names mean the same, begin alike, as chol and cholesterol do, or differ in few letters."""
    first, second = sorted((name_key(one), name_key(other)), key=len)
    if quantity_of(one) and quantity_of(one) == quantity_of(other):
        return True
    if len(first) >= MIN_STEM and second.startswith(first):
        return True
    return first[:1] == second[:1] and SequenceMatcher(None, first, second).ratio() >= LIKE_NAMES


def _unambiguous(possible: Mapping[str, Sequence[Column]]) -> dict[str, Column]:
    """Those that have one possibility, which no other has."""
    counts = Counter(own.name for options in possible.values() for own in options)
    return {name: options[0] for name, options in possible.items() if len(options) == 1 == counts[options[0].name]}


def _could_be(own: Column, column: SchemaColumn) -> bool:
    """Whether a site's values are like those of a column of the schema."""
    if isinstance(column, NumberColumn):
        if own.numbers is None or own.is_date != (column.unit == DATE):
            return False
        numbers = own.numbers[~np.isnan(own.numbers)]
        return len(numbers) > 0 and (distance(numbers, column) <= LIKE or conversion(numbers, column) is not None)
    texts, _ = distinct(own)
    # Codes such as 0 and 1 are everywhere; words are not.
    words = {comparable(level) for level in column.levels if math.isnan(number_in(level))} - {OTHER}
    return len(words) > 1 and sum(comparable(text) in words for text in texts) >= LIKE_LEVELS * len(texts) > 0
