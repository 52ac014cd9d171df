"""Codes that look like numbers. TOML and Python read 250.10 as 250.1, which may be another level of the column."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from bflnode.fl.data.samples import printable

from .columns import text_of

_CODE_KEYS = ("levels", "event", "names")
"""The keys of schemas, task files and column mappings whose values are codes."""

_MAPPING_TABLES = ("leave_out", "value")
"""The tables of a column mapping that have codes by column."""

_MAY_BE_RESPELT = re.compile(r"\.\d+0\b|\d[eE_][-+\d]|\b0[xob]|\+\d")
"""Spares most files a second parser."""


def unquoted_code_fault(toml: str) -> str:
    """The refusal of the first code that would lose its spelling; empty if there is none, or if this is not TOML."""
    if not _MAY_BE_RESPELT.search(toml):
        return ""
    import tomlkit
    from tomlkit.exceptions import TOMLKitError
    from tomlkit.items import Float, Integer

    with suppress(TOMLKitError, ValueError, OverflowError, RecursionError):
        for key, number in _codes(tomlkit.parse(toml)):
            if isinstance(number, Integer | Float):
                typed, value = number.as_string(), number.unwrap()
                if typed not in (repr(value), read := text_of(value)):
                    return f'{printable(key)}: {typed} would be read as {read}: write "{typed}" in quotes, or {read}'
    return ""


def _codes(item: object, path: tuple[str, ...] = (), *, is_code: bool = False) -> Iterator[tuple[str, object]]:
    """Each value in the place of a code, with its dotted key."""
    if isinstance(item, Mapping):
        for key, inner in item.items():
            is_listed = key in _CODE_KEYS or (key == "missing" and "levels" in item) or path[-1:] == ("classes",)
            yield from _codes(inner, (*path, key), is_code=is_listed or (path or (key,))[0] in _MAPPING_TABLES)
    elif isinstance(item, list):
        for inner in item:
            yield from _codes(inner, path, is_code=is_code)
    elif is_code:
        yield ".".join(path), item


def ambiguous_number_fault(values: Sequence[object], levels: Sequence[str]) -> str:
    """The refusal of the first number that several levels spell; empty if there is none."""
    for value in values:
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        if is_number and len(alike := [f'"{level}"' for level in levels if _number(level) == value]) > 1:
            return f"the number {value} can mean {' or '.join(alike)}: write the level as text, in quotes"
    return ""


def _number(level: str) -> float | None:
    with suppress(ValueError):
        return int(level, 0)
    with suppress(ValueError):
        return float(level)
    return None
