"""The values that a task gives to a recipe's settings. `fl.recipes.settings` checks them against the recipe's bounds.

They come from the requester and are shown to data owners, so names and text have no spaces or control characters.
"""

import json
import math
import re
from collections.abc import Mapping
from typing import TypeAlias

Value: TypeAlias = bool | int | float | str

Values: TypeAlias = tuple[tuple[str, Value], ...]
"""Names and values, sorted by name."""

MAX_SETTINGS = 32
"""An owner reads all of them in one line."""

MAX_INTEGER = 2**53
"""Larger integers are not exact as floats, or in other readers of JSON."""

NAME = re.compile(r"[A-Za-z][\w.-]{0,63}", re.ASCII)
_CHOICE = re.compile(r"\w[\w.+:/-]{0,63}", re.ASCII)


def is_value(value: object) -> bool:
    """Whether a setting can have this value at all."""
    if isinstance(value, str):
        return bool(_CHOICE.fullmatch(value))
    return math.isfinite(value) if isinstance(value, float) else isinstance(value, int) and abs(value) <= MAX_INTEGER


def setting_values(table: Mapping[str, Value]) -> Values:
    """A table of settings in canonical order; raises `ValueError` for one that no recipe could declare."""
    if len(table) > MAX_SETTINGS:
        raise ValueError(f"there are {len(table)} settings: give at most {MAX_SETTINGS}")
    for name, value in table.items():
        if not NAME.fullmatch(name):
            raise ValueError(f"{name[:64]!a} is not a setting's name: use letters, digits, dots and hyphens")
        if not is_value(value):
            raise ValueError(f"{name} must be a finite number, true, false, or one of the recipe's listed choices")
    return tuple(sorted(table.items()))


def values_text(values: Values) -> str:
    """Settings as a task file has them, on one line."""
    return ", ".join(f"{name} = {json.dumps(value)}" for name, value in values)
