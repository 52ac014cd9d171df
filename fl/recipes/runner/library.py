"""Brings the node's own `bflnode.fl` into a recipe's interpreter, which may have no bflnode or another version."""

import io
import sys
import zipfile
from functools import cache
from pathlib import Path

from .channel import Failure, Fault

LIBRARY_FILE = "bflnode_library.zip"
"""Beside the runner's folder."""

MIN_TORCH = (2, 4)
"""The first version with fused Adam on the CPU."""

_PREFIX = "bflnode/fl/"


@cache
def packed_library() -> bytes:
    """In the node: the sources of `bflnode.fl` as an importable archive."""
    content, root = io.BytesIO(), Path(__file__).parents[2]
    with zipfile.ZipFile(content, "w") as archive:
        archive.writestr("bflnode/__init__.py", "")
        for source in sorted(root.rglob("*.py")):
            archive.writestr(_PREFIX + source.relative_to(root).as_posix(), source.read_bytes())
    return content.getvalue()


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
        files = {name: root / name.removeprefix(_PREFIX) for name in archive.namelist() if name.startswith(_PREFIX)}
        return all(file.is_file() and file.read_bytes() == archive.read(name) for name, file in files.items())
