"""Expands an `[attack]` table whose `name` or `share` is a list into one table per scenario."""

from collections.abc import Mapping
from itertools import product
from typing import Any

from bflnode.node.config.toml_file import shown

MAX_LISTED = 100
"""Values in one list: more are a mistake, and their product would take long to check."""


def has_lists(table: object) -> bool:
    """Whether a table describes several scenarios."""
    return isinstance(table, Mapping) and any(isinstance(table.get(key), list | tuple) for key in ("name", "share"))


def attack_tables(table: Mapping[str, Any]) -> list[dict[str, Any]]:
    """One table for each name and share. The share 0 gives a single one, whatever the names are.

    `strength` may be a table by name. Values of a wrong type are left to validation.

    Raises:
        ValueError: a list is empty or repeats a value, or a strength names no listed attack.
    """
    listed = {key: _values(key, table[key]) for key in ("name", "share") if key in table}
    strengths = table.get("strength")
    for name in strengths if isinstance(strengths, Mapping) else ():
        if name not in listed.get("name", ()):
            raise ValueError(f"attack.strength names {shown(name)}, which is not in attack.name: add or remove it")
    tables: list[dict[str, Any]] = []
    for values in product(*listed.values()):
        one = {**table, **dict(zip(listed, values, strict=True))}
        if isinstance(strengths, Mapping):
            one["strength"] = strengths.get(str(one.get("name")), 1.0)
        if one.get("share") != 0:
            tables.append(one)
        elif not any(other.get("share") == 0 for other in tables):
            tables.insert(0, one)
    return tables


def _values(key: str, value: object) -> list[Any]:
    values = list(value) if isinstance(value, list | tuple) else [value]
    if not 1 <= len(values) <= MAX_LISTED:
        raise ValueError(f"attack.{key} has {len(values)} values: give 1 to {MAX_LISTED}")
    texts = [f"{one:g}" if isinstance(one, float) else str(one) for one in values]
    for text in texts:
        if texts.count(text) > 1:
            raise ValueError(f"attack.{key} has {shown(text)} twice: name it once")
    return values
