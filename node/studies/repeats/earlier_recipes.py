"""Finds the recipes that earlier calls have written into a home's `drafts/`.

A recipe's hash is part of a call's identity. Versions up to 0.12.0 imported a public name from the module that defines
it, so the same code gave another text. A repeated call keeps that text, and with it its task and the sites' approvals.
"""

import pkgutil
import re
from contextlib import suppress
from pathlib import Path

from bflnode.fl.data.manifest import recipe_architecture
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.config.home import Home
from bflnode.node.studies.capture.source_lookup import library_path

_NAME_IMPORT = re.compile(r"from (?P<module>bflnode[\w.]*) import (?P<name>\w+)(?: as (?P<alias>\w+))?")

_MODULE_IMPORT = re.compile(r"import bflnode[\w.]*")

_DOTTED_NAME = re.compile(r"\bbflnode(\.\w+)+")


def equivalent_recipe(home: Home, name: str, text: str) -> Path | None:
    """The oldest draft with this name that differs from `text` at most in its paths to bflnode's names."""
    if "bflnode" not in text:
        return None
    wanted = _canonical(text)
    for file in sorted(home.drafts.glob(f"*/{name}/recipe.py"), key=lambda file: file.stat().st_mtime):
        with suppress(OSError, ValueError):
            if _canonical(file.read_text(encoding="utf-8")) == wanted:
                return file.parent
    return None


def drafted_recipe(home: Home, architecture: str) -> Path | None:
    """The draft with a task's code, if the home still has it."""
    for file in home.drafts.glob("*/*/recipe.py"):
        with suppress(RecipeError):
            if recipe_architecture(recipe_digest(file.parent)) == architecture:
                return file.parent
    return None


def _canonical(text: str) -> tuple[dict[str, str], list[str]]:
    """The names that a recipe imports from bflnode, and its other lines, all with today's paths."""
    imported, lines = {}, []
    for line in text.split("\n"):
        if found := _NAME_IMPORT.fullmatch(line):
            imported[found["alias"] or found["name"]] = _present_path(f"{found['module']}.{found['name']}")
        elif not _MODULE_IMPORT.fullmatch(line):
            lines.append(_DOTTED_NAME.sub(lambda dotted: _present_path(dotted[0]), line))
    return imported, lines


def _present_path(dotted: str) -> str:
    with suppress(ImportError, AttributeError, ValueError):
        if path := library_path(pkgutil.resolve_name(dotted)):
            return ".".join(path)
    return dotted
