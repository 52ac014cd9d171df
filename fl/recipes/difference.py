"""The difference between two versions of a recipe, as text that cannot hide anything on a terminal."""

import difflib
import hashlib
import os
from dataclasses import dataclass
from pathlib import Path

from bflnode.fl.support.characters import is_visible

from .folder import stored_files
from .source_text import review_warnings, source_lines, source_text

MAX_LINES = 5000
"""In a file that is compared by lines, which takes quadratic time at worst."""

MAX_TEXT_BYTES = 2**20
"""Nobody reviews a larger file on a terminal."""


@dataclass(frozen=True, slots=True)
class FileChange:
    """One file that differs. Invisible characters in `name` and `lines` are escaped.

    Attributes:
        name: the relative path.
        change: `added`, `removed` or `changed`.
        lines: the hunks of a unified diff, or else one line that says why there are none.
        is_shown: whether `lines` has all changes.
        warnings: the ways in which the new file can mislead its reviewer; each continues after the name.
    """

    name: str
    change: str
    lines: tuple[str, ...]
    is_shown: bool
    warnings: tuple[str, ...] = ()


def recipe_changes(old: Path, new: Path) -> list[FileChange]:
    """The changes between the copies of two recipes; raises `RecipeError` or `OSError`."""
    before, after = set(stored_files(old)), set(stored_files(new))
    changes = []
    for name in sorted(before | after, key=os.fsencode):
        first = (old / name).read_bytes() if name in before else b""
        second = (new / name).read_bytes() if name in after else b""
        change = "added" if name not in before else "removed" if name not in after else "changed"
        if first != second or change != "changed":
            changes.append(_file_change(name, change, first, second))
    return changes


def visible(text: str) -> str:
    """Text with escapes for control, format and line-breaking characters. Tabs stay."""
    return "".join(one if is_visible(one) else f"<U+{ord(one):04X}>" for one in text)


def _file_change(name: str, change: str, first: bytes, second: bytes) -> FileChange:
    old, new, warnings = _lines(name, first), _lines(name, second), tuple(review_warnings(name, second))
    if old is None or new is None:
        digest = hashlib.sha256(second).hexdigest()[:12]
        summary = f"binary or too long to show: {len(first):,} bytes before, {len(second):,} now (SHA-256 {digest})"
        return FileChange(visible(name), change, (summary,), is_shown=False, warnings=warnings)
    hunks = list(difflib.unified_diff(old, new, lineterm=""))[2:]
    lines = (visible(line.removesuffix("\n")) for line in hunks)
    return FileChange(visible(name), change, tuple(lines), is_shown=True, warnings=warnings)


def _lines(name: str, content: bytes) -> list[str] | None:
    """Python's lines. They keep their ends, so that a change of those is shown too."""
    if len(content) > MAX_TEXT_BYTES or b"\0" in content:
        return None
    lines = source_lines(source_text(name, content, "surrogateescape"))
    return lines if len(lines) <= MAX_LINES else None
