"""Protects CSV files against formula injection: a spreadsheet must show users' text, and never compute it."""

import re

FORMULA_STARTS = ("=", "+", "-", "@", "\t", "\r")
"""The first characters of a text that a spreadsheet would compute."""

_HARMLESS = re.compile(r"[-+](?:[0-9.,]++(?:[eE][-+]?[0-9]++)?+ ?%?)?")
"""A signed number or a lone sign, which starts like a formula but is none."""


def inert_cell(value: object) -> object:
    """Prefix a formula with an apostrophe, so that a spreadsheet shows it as text."""
    if not isinstance(value, str):
        return value
    text = value.strip(" \n")  # some spreadsheets trim cells on import
    return f"'{value}" if text.startswith(FORMULA_STARTS) and not _HARMLESS.fullmatch(text) else value
