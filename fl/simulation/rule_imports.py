"""Lets a rule file import the modules and packages beside it, and reads their sources for its hash."""

import ast
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib import invalidate_caches
from importlib.machinery import PathFinder
from pathlib import Path
from types import ModuleType

_offered: dict[str, Path] = {}
"""The top-level names that the last rule file may import, with their folder."""

_added_paths: list[str] = []


def local_sources(path: Path, source: bytes) -> dict[str, bytes]:
    """The Python files in a rule file's folder that it imports, directly or not, by relative path.

    A package counts whole. An installed module takes precedence over a local one of its name.

    Raises:
        OSError: a file cannot be read.
    """
    folder, found, waiting = path.parent, dict[str, bytes](), [source]
    elsewhere = [entry for entry in sys.path if entry not in _added_paths and Path(entry).resolve() != folder.resolve()]
    while waiting:
        for name in _imported_names(waiting.pop()):
            is_package = (folder / name / "__init__.py").is_file() or not (folder / f"{name}.py").is_file()
            files = sorted((folder / name).rglob("*.py")) if is_package else [folder / f"{name}.py"]
            if not files or name in sys.stdlib_module_names or name == "bflnode" or _is_installed(name, elsewhere):
                continue
            for file in files:
                if file != path and (key := file.relative_to(folder).as_posix()) not in found:
                    found[key] = file.read_bytes()
                    waiting.append(found[key])
    return dict(sorted(found.items()))


def offer_modules(folder: Path, sources: Mapping[str, bytes]) -> None:
    """Make these files importable, also later from a hook, in place of those of the previous rule file."""
    names = {Path(key).parts[0].removesuffix(".py") for key in sources}
    for name in [name for name in sys.modules if name.partition(".")[0] in {*_offered, *names}]:
        del sys.modules[name]
    sys.path[:] = [entry for entry in sys.path if entry not in _added_paths]
    _offered.clear()
    _offered.update(dict.fromkeys(names, folder))
    _added_paths[:] = [str(folder)] if names and str(folder) not in sys.path else []
    sys.path.extend(_added_paths)
    for key in sources:  # cached bytecode misses an edit within one second that keeps the file's size
        for cached in (folder / key).parent.glob(f"__pycache__/{Path(key).stem}.*.pyc"):
            with suppress(OSError):
                cached.unlink()
    invalidate_caches()


def local_modules() -> list[ModuleType]:
    """The offered modules that have been imported."""
    return [module for name, module in sys.modules.copy().items() if name.partition(".")[0] in _offered]


def _is_installed(name: str, path: list[str]) -> bool:
    spec = PathFinder.find_spec(name, path)
    return spec is not None and spec.origin is not None


def _imported_names(source: bytes) -> Iterator[str]:
    try:
        nodes = list(ast.walk(ast.parse(source)))
    except (SyntaxError, ValueError):  # executing it names the line
        return
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.module.partition(".")[0]
