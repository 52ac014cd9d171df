"""The labels of a task's analyses, and the names of their files."""

import unicodedata
from collections.abc import Iterable
from typing import TypeVar

from bflnode.fl.analyses.results import Findings, analysis_label

Item = TypeVar("Item")

MAX_PART_BYTES = 48
"""Of each name within a file name. Four of them stay below the 255 bytes that file systems allow."""


def members(found: Findings) -> list[tuple[str, Findings]]:
    """Each analysis of a task with its label. A task's only analysis has an empty label."""
    return [(analysis_label(one["name"], one["by"], one["level"]), one) for one in found.get("analyses", ())] or [
        ("", found)
    ]


def by_stem(named: Iterable[tuple[Iterable[str], Item]]) -> dict[str, Item]:
    """Items by file names without a suffix, made of users' names. They differ also where letter case is ignored."""
    items: dict[str, Item] = {}
    taken: set[str] = set()
    for parts, item in named:
        stem = first = "-".join(filter(None, map(_file_part, parts)))
        number = 1
        while stem.casefold() in taken:
            stem = f"{first}-{(number := number + 1)}"
        taken.add(stem.casefold())
        items[stem] = item
    return items


def _file_part(name: str) -> str:
    """Letters and digits, joined by hyphens. Comparisons are spelt out, because levels may differ only in them."""
    for sign, word in (("<=", "le"), (">=", "ge"), ("<", "lt"), (">", "gt"), ("+", "plus")):
        name = name.replace(sign, f" {word} ")
    letters = (one if one == "_" or unicodedata.category(one)[0] in "LMN" else " " for one in name)
    joined = "-".join(unicodedata.normalize("NFC", "".join(letters)).split())
    return joined.encode()[:MAX_PART_BYTES].decode(errors="ignore").rstrip("-")
