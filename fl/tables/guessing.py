"""What a site's person probably means: which column, which unit, which value. All of it is shown before it counts."""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from difflib import SequenceMatcher

import numpy as np
from numpy.typing import NDArray

from .columns import DATE, NumberColumn, SchemaColumn, comparable
from .spread import centre_and_spread
from .table import Column, name_key
from .translation import OTHER, distinct, number_in
from .units import CONVERSIONS, Conversion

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


_SAME_NAMES = (
    frozenset({"sex", "gender", "geschlecht", "sexe", "sexo", "sesso", "geslacht", "kön", "køn", "płeć", "пол"}),
    frozenset({"age", "alter", "âge", "edad", "età", "idade", "leeftijd", "ålder", "alder", "wiek", "возраст"}),
)
"""What columns of people are called in other languages."""


def distance(numbers: NDArray[np.float64], column: NumberColumn) -> float:
    """How unlike the schema's some numbers are: in scales from its centre, and in how far they spread."""
    centre, spread = centre_and_spread(numbers)
    stretch = math.log(spread / column.scale) if spread and len(numbers) >= FEW else 0.0
    return abs(centre - column.centre) / column.scale + abs(stretch)


def conversion(numbers: NDArray[np.float64], column: NumberColumn) -> Conversion | None:
    """What takes numbers to the schema's unit; None where they are like it as they are, or like nothing known."""
    if not len(numbers) or distance(numbers, column) < UNLIKE:
        return None
    known = [
        one
        for one in CONVERSIONS
        if (comparable(one.target) == comparable(column.unit) if column.unit else are_alike(one.what, column.name))
    ]
    found = min(known, key=lambda one: distance(one.apply(numbers), column), default=None)
    return found if found is not None and distance(found.apply(numbers), column) <= LIKE else None


def columns(wanted: Sequence[SchemaColumn], unused: Sequence[Column]) -> Mapping[str, Column]:
    """Which of a site's columns has another name in the schema: by names that are alike, else by values.

    Args:
        wanted: columns of the schema that weren't found.
        unused: columns of the site that the schema doesn't name.

    Returns:
        By name in the schema; none where several are possible.
    """
    alike = {one.name: [own for own in unused if are_alike(own.name, one.name)] for one in wanted}
    found = _unambiguous(alike)
    rest = [own for own in unused if all(own is not taken for taken in found.values())]
    possible = {one.name: [own for own in rest if _could_be(own, one)] for one in wanted if one.name not in found}
    return {**found, **_unambiguous(possible)}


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
    if any({first, second} <= names for names in _SAME_NAMES):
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
