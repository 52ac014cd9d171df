"""Protects CSV files against formula injection: a spreadsheet must show users' text, and never compute it."""

import re
from collections.abc import Iterable, Sequence

FORMULA_STARTS = ("=", "+", "-", "@", "\t", "\r")
"""The first characters of a text that a spreadsheet would compute."""

_HARMLESS = re.compile(r"[-+](?:[0-9.,]++(?:[eE][-+]?[0-9]++)?+ ?%?)?")
"""A signed number or a lone sign, which starts like a formula but is none."""

_INNER_FORMULA = re.compile(r'(?<=[;\t\r\n])(?=[ "]*[-+=@])')
"""The start of a formula within a cell. A spreadsheet that splits at semicolons or tabs overlooks the quotes of a
comma-separated file, so it also splits at a cell's line breaks."""


def inert_cell(value: object) -> object:
    """Prefix a formula with an apostrophe, so that a spreadsheet shows it as text with any usual separator."""
    if not isinstance(value, str):
        return value
    text = value.strip(" \n")  # some spreadsheets trim cells on import
    value = _INNER_FORMULA.sub("'", value)
    return f"'{value}" if text.startswith(FORMULA_STARTS) and not _HARMLESS.fullmatch(text) else value


def inert_column(texts: Sequence[str]) -> Sequence[object]:
    """`inert_cell` for each text of a column other than the first. This is much quicker for a long column."""
    joined, starts = "".join(texts), {text[:1] for text in texts}
    if starts.isdisjoint((*FORMULA_STARTS, " ")) and not any(separator in joined for separator in ";\t\r\n"):
        return texts
    protected = {text: inert_cell(text) for text in set(texts)}
    return [protected[text] for text in texts]


def inert_row(row: Iterable[object]) -> list[object]:
    """Protect all cells. No sign may start the first text: with another separator, the next cells continue it."""
    cells = [inert_cell(value) for value in row]
    if cells and isinstance(cells[0], str) and cells[0].lstrip(" ").startswith(FORMULA_STARTS):
        cells[0] = f"'{cells[0]}"
    return cells
