"""Imports a recipe into this process, without any isolation. Only for code that the user has named, never on a node."""

import importlib
import symtable
import sys
import tempfile
import traceback
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from types import ModuleType

from ._pickling import Source
from .carried_code import read_files
from .folder import possible_data, recipe_digest
from .installation import RecipeError
from .runner.start_method import forking_by_default
from .source_text import source_text


def defined_names(folder: Path) -> frozenset[str]:
    """The top-level names of recipe.py, without running it; empty if it is unreadable or has `import *`."""
    try:
        source = source_text("recipe.py", (folder / "recipe.py").read_bytes()).removeprefix("\ufeff")
        symbols = symtable.symtable(source, "recipe.py", "exec").get_symbols()
    except (OSError, SyntaxError, ValueError):
        return frozenset()
    if "import *" in source:
        return frozenset()
    return frozenset(one.get_name() for one in symbols if one.is_assigned() or one.is_imported())


@contextmanager
def imported_recipe(folder: Path, digest: str) -> Iterator[ModuleType]:
    """Import recipe.py from a temporary copy of the folder. Afterwards, Python forgets the recipe's modules.

    The recipe's objects stay usable, and can then be pickled.

    Raises:
        RecipeError: the folder has another hash, or the import fails.
    """
    with tempfile.TemporaryDirectory(prefix="bflnode-recipe-") as scratch:
        copy = Path(scratch, "recipe")
        if recipe_digest(folder, copy, digest) != digest:
            raise RecipeError(f"{folder} is not the recipe {digest[:12]}: restore its files")
        files, modules = read_files(copy), dict[str, ModuleType]()
        data_files = possible_data(copy)
        with _importable(copy, modules):
            with _inside(copy, ()):
                code = importlib.import_module("recipe")
            yield code
        # An installed package can have the name of one of the recipe's folders.
        own = {name: one for name, one in modules.items() if str(getattr(one, "__file__", "")).startswith(str(copy))}
        Source(imported_recipe, files, digest, own, data_files)


@contextmanager
def running(code: ModuleType, *passed: type[Exception]) -> Iterator[None]:
    """Work in the recipe's folder, as its own process does. Exceptions other than `passed` become `RecipeError`."""
    with _inside(Path(str(code.__file__)).parent, passed):
        yield


@contextmanager
def _inside(folder: Path, passed: tuple[type[Exception], ...]) -> Iterator[None]:
    try:
        with chdir(folder), forking_by_default():
            yield
    except (Exception, SystemExit) as error:
        if isinstance(error, (RecipeError, MemoryError, *passed)):
            raise
        frames = [one for one in traceback.extract_tb(error.__traceback__) if Path(one.filename).is_relative_to(folder)]
        place = f" in {Path(frames[-1].filename).relative_to(folder)}, line {frames[-1].lineno}" if frames else ""
        cause = str(error).partition("\n")[0]
        raise RecipeError(
            f"the recipe failed{place} ({type(error).__name__}: {cause}): test it with `bflnode recipe check`"
        ) from error


@contextmanager
def _importable(code: Path, modules: dict[str, ModuleType]) -> Iterator[None]:
    """Keep the recipe's modules apart from the caller's and from other recipes', which may have the same names.

    They end in `modules`.
    """
    roots = [code, code / "src"]
    names = {Path(file.relative_to(root).parts[0]).stem for root in roots for file in root.rglob("*.py")}
    names -= {"__main__", *sys.stdlib_module_names}

    def take_modules() -> dict[str, ModuleType]:
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in names}

    hidden, path = take_modules(), list(sys.path)
    sys.path[:0] = map(str, roots)
    try:
        yield
    finally:
        modules.update(take_modules())
        sys.modules.update(hidden)
        sys.path[:] = path
