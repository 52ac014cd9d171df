"""Writes long lists of similar JSON values with the layout of `json.dumps(..., indent=2)`, in bounded memory.

With an indent, the standard library encodes each value in Python. Here the values under one key of many objects go to
its C encoder in one call.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any

_INDENT = "  "

_BLOCK_VALUES = 512
"""Values of the list that are in memory at once."""


def list_chunks(values: Iterable[object], *, depth: int = 0, ensure_ascii: bool = True) -> Iterator[str]:
    """The text of a list that is nested `depth` levels deep, in consecutive pieces."""
    remaining, margin, start = iter(values), "\n" + _INDENT * depth, "["
    inner = margin + _INDENT
    while block := list(islice(remaining, _BLOCK_VALUES)):
        yield start + inner + f",{inner}".join(_texts(block, inner, ensure_ascii))
        start = ","
    yield "[]" if start == "[" else margin + "]"


def _texts(values: Sequence[Any], margin: str, ensure_ascii: bool) -> list[str]:
    """Each value's text. `margin` is a line break with the indentation of the values themselves."""
    kinds, inner = set(map(type, values)), margin + _INDENT
    if kinds <= {str, int, float, bool, type(None)}:  # a line break in a string is escaped, so it can separate values
        return json.dumps(values, ensure_ascii=ensure_ascii, separators=("\n", ":"))[1:-1].split("\n")[: len(values)]
    if kinds == {list}:
        items, comma = iter(_texts(list(chain.from_iterable(values)), inner, ensure_ascii)), f",{inner}"
        return [f"[{inner}{comma.join(islice(items, len(one)))}{margin}]" if one else "[]" for one in values]
    if kinds == {dict} and len(set(map(tuple, values))) == 1 and all(type(key) is str for key in values[0]):
        if not values[0]:
            return ["{}"] * len(values)
        keys = (key.replace("%", "%%") for key in _texts(list(values[0]), inner, ensure_ascii))
        template = "{" + ",".join(f"{inner}{key}: %s" for key in keys) + margin + "}"
        columns = (_texts([one[key] for one in values], inner, ensure_ascii) for key in values[0])
        return [template % row for row in zip(*columns, strict=True)]
    return [json.dumps(one, indent=_INDENT, ensure_ascii=ensure_ascii).replace("\n", margin) for one in values]
