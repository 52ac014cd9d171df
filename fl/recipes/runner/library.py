"""Imports in a recipe's interpreter: hooks on its packages, and the node's own `bflnode.fl`.

The interpreter may have no bflnode, or another version.
"""

import importlib.util
import io
import struct
import sys
import zipfile
from collections.abc import Callable
from functools import cache
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Any
from unittest.mock import patch

from .channel import Failure, Fault

LIBRARY_FILE = "bflnode_library.zip"
"""Beside the runner's folder."""

MIN_TORCH = (2, 4)
"""The first version with fused Adam on the CPU."""

_PREFIX = "bflnode/fl/"


class AfterImport:
    """Calls a function with a package: at once if that is imported, and otherwise when the recipe imports it."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._function: Callable[[Any], object] = lambda _: None

    def set(self, function: Callable[[Any], object]) -> None:
        """Replace any earlier function."""
        self._function = function
        if self._name in sys.modules:
            function(sys.modules[self._name])
        elif self not in sys.meta_path:
            sys.meta_path.insert(0, self)

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        """As a finder in `sys.meta_path`."""
        if name != self._name:
            return None
        with patch.object(sys, "meta_path", [finder for finder in sys.meta_path if finder is not self]):
            spec = importlib.util.find_spec(name)
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_and_call(module: Any) -> None:
                execute(module)
                if module.__name__ == name:
                    self._function(module)

            vars(spec.loader)["exec_module"] = execute_and_call
        return spec


@cache
def packed_library() -> bytes:
    """In the node: the sources of `bflnode.fl` as an importable archive, with any cached bytecode.

    Without bytecode, `zipimport` compiles each module twice in every process. Another Python version uses the sources.
    """
    content, root = io.BytesIO(), Path(__file__).parents[2]
    with zipfile.ZipFile(content, "w") as archive:
        archive.writestr("bflnode/__init__.py", "")
        for source in sorted(root.rglob("*.py")):
            name = _PREFIX + source.relative_to(root).as_posix()
            archive.writestr(name, source.read_bytes())
            if bytecode := _cached_bytecode(source):
                archive.writestr(f"{name}c", bytecode)
    return content.getvalue()


def _cached_bytecode(source: Path) -> bytes:
    """Python's own cache of a module as an unchecked .pyc file (PEP 552); empty if it is missing or out of date."""
    try:
        cached = Path(importlib.util.cache_from_source(str(source), optimization="")).read_bytes()
    except OSError:
        return b""
    magic, status = importlib.util.MAGIC_NUMBER, source.stat()
    header = magic + struct.pack("<3I", 0, int(status.st_mtime) % 2**32, status.st_size)
    return magic + struct.pack("<3I", 1, 0, 0) + cached[len(header) :] if cached.startswith(header) else b""


@cache
def use_library() -> None:
    """In the recipe's process: make that archive importable; raises `Failure` if its code cannot run here."""
    import torch

    needed = ".".join(map(str, MIN_TORCH))
    if torch.__version__ < needed:  # compares as versions, not as text
        detail = f"{sys.executable} has torch {torch.__version__}: install {needed} or later, or define train."
        raise Failure(Fault.IMPORT, detail)
    path = Path(__file__).parents[1] / LIBRARY_FILE
    if "bflnode" not in sys.modules:
        sys.path.insert(0, str(path))
    elif not __name__.startswith("bflnode.") and not _is_installed(path):  # a program may use the runner itself
        detail = f"The recipe imports another bflnode than the node's: remove that import, or update {sys.executable}."
        raise Failure(Fault.IMPORT, detail)


def _is_installed(path: Path) -> bool:
    import bflnode.fl

    root = Path(bflnode.fl.__file__).parent
    with zipfile.ZipFile(path) as archive:
        sources = (name for name in archive.namelist() if name.startswith(_PREFIX) and name.endswith(".py"))
        files = {name: root / name.removeprefix(_PREFIX) for name in sources}
        return all(file.is_file() and file.read_bytes() == archive.read(name) for name, file in files.items())
