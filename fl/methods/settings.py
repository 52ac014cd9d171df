"""Converts a value from an experiment's file to the annotated type of a method's setting."""

import sys
from collections.abc import Mapping, Sequence
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

KINDS: Mapping[type, str] = {int: "a whole number", float: "a number", bool: "true or false", str: "text in quotes"}
"""Types of settings as people call them."""


class SettingError(ValueError):
    """A value that does not fit its type; the message says what would."""


def converted(value: Any, kind: Any) -> Any:
    """The value for a setting of this type: a scalar, `Literal`, union, tuple, list or dictionary.

    Raises:
        SettingError: it has another type, or is not finite.
    """
    origin, parts = get_origin(kind) or kind, get_args(kind)
    if origin in (Union, UnionType):
        for part in parts:
            try:
                return converted(value, part)
            except SettingError:
                continue
    elif origin is Literal:
        if any(type(value) is type(part) and value == part for part in parts):
            return value
    elif origin in (tuple, list, Sequence) and type(value) in (list, tuple):
        is_fixed = origin is tuple and parts and ... not in parts
        kinds = parts if is_fixed else (parts[0] if parts else Any,) * len(value)
        if len(kinds) == len(value):
            return (list if origin is list else tuple)(map(converted, value, kinds))
    elif origin in (dict, Mapping) and type(value) is dict:
        return {key: converted(item, parts[1] if parts else Any) for key, item in value.items()}
    elif kind is float and type(value) in (int, float):
        if not abs(value) <= sys.float_info.max:
            raise SettingError("a finite number")
        return value
    elif kind is Any or type(value) is kind:
        return value
    raise SettingError(_described(kind))


def _described(kind: Any) -> str:
    origin, parts = get_origin(kind) or kind, get_args(kind)
    if origin in (Union, UnionType):
        return " or ".join(_described(part) for part in parts if part is not NoneType)
    if origin is Literal:
        return f"one of {', '.join(map(repr, parts))}"
    if origin in (tuple, list, Sequence):
        return f"a list of {len(parts)} values" if origin is tuple and parts and ... not in parts else "a list"
    if origin in (dict, Mapping):
        return "a table"
    return KINDS.get(kind) or f"no value, because only the rule file can set a {getattr(origin, '__name__', origin)}"
