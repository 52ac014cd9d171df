"""The numbers and booleans that Python programs have where a schema has texts, such as 7 for the level `007`."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from .schema import Schema
from .translation import class_finder

_INTEGER = re.compile(r"[-+]?[0-9]{1,18}")
_DECIMAL = re.compile(r"[-+]?[0-9]{1,15}(\.[0-9]+)?(e[-+]?[0-9]{1,2})?")
_BOOLEANS = {"true": True, "false": False}


def python_value(text: str) -> str | float:
    """The integer, float or boolean that a text spells; otherwise the text."""
    if _INTEGER.fullmatch(text):
        return int(text)
    return float(text) if _DECIMAL.fullmatch(text) else _BOOLEANS.get(text.lower(), text)


def texts_by_value(texts: Iterable[str]) -> dict[object, str]:
    """Each text by its `python_value`, unless several have the same. As keys, True, 1 and 1.0 are equal."""
    values = {text: python_value(text) for text in texts}
    counts = Counter(values.values())
    return {value: text for text, value in values.items() if counts[value] == 1}


def label_array(texts: Sequence[str]) -> NDArray[Any]:
    """Labels as booleans if all are such, or as numbers if `str` restores each text, unlike `0010`; else as strings."""
    values = [python_value(text) for text in texts]
    types = set(map(type, values))
    are_numbers = types <= {int, float} and list(map(str, values)) == list(texts)
    is_typed = (types == {bool} or are_numbers) and len(set(values)) == len(values)
    return np.array(values) if is_typed else np.array(texts, dtype=object)


def outcome_values(schema: Schema) -> list[str]:
    """Each class's value in the outcome column. If any class is a range or has several values, the class names."""
    if all(len(one.values) == 1 for one in schema.classes):
        return [one.values[0] for one in schema.classes]
    return list(schema.class_names)


def site_outcome_values(schema: Schema, renamed: Mapping[str, str]) -> list[str] | None:
    """A site's own code for each class, if its column mapping has exactly one for each."""
    find = class_finder(schema.classes)
    codes = sorted((find(meant)[0], own) for own, meant in renamed.items() if meant)
    return [own for _, own in codes] if [label for label, _ in codes] == list(range(len(schema.classes))) else None
