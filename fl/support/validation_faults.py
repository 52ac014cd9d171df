"""Pydantic's errors as advice for the person who wrote a TOML file. This does not import pydantic."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pydantic_core import ErrorDetails

_REMEDIES: Mapping[str, str] = {
    "tuple_type": "give a list in brackets",
    "list_type": "give a list in brackets",
    "model_type": "give a table",
    "int_type": "give a whole number",
    "float_type": "give a number",
    "bool_type": "give true or false",
    "string_type": "give text in quotes",
    "int_parsing": "give a whole number",
    "int_from_float": "give a whole number",
    "float_parsing": "give a number",
    "bool_parsing": "give true or false",
    "byte_size": 'give a number of bytes, or text such as "10GiB"',
    "byte_size_unit": 'give a number of bytes, or text such as "10GiB"',
    "finite_number": "give a finite number",
    "greater_than": "give more than {gt}",
    "greater_than_equal": "give at least {ge}",
    "less_than": "give less than {lt}",
    "less_than_equal": "give at most {le}",
    "literal_error": "give {expected}",
    "too_short": "give at least one",
    "too_long": "give at most {max_length} items",
    "string_too_long": "give at most {max_length} characters",
}
"""The advice for each type of pydantic error. The error's context fills in the bounds."""


def fault_text(error: "ErrorDetails", shown: Callable[[str], str]) -> str:
    """What is wrong with a setting, and how to correct it. `shown` makes the refused value safe for a terminal."""
    kind, value = error["type"], error["input"]
    if kind == "extra_forbidden":
        return "there is no such setting, correct or remove it"
    if kind == "missing":
        return "it is missing, and has no default: add it"
    if kind == "value_error":
        return error["msg"].removeprefix("Value error, ")
    expected = _REMEDIES[kind].format_map(error.get("ctx", {})) if kind in _REMEDIES else error["msg"]
    return f"{expected}, it is {shown(_in_toml(value))}" if isinstance(value, str | int | float) else expected


def _in_toml(value: str | float) -> str:
    """A value as its file has it."""
    return str(value).lower() if isinstance(value, bool) else repr(value)
