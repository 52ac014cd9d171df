"""Tells a testnet's own homes from those of members, and gives the advice that applies only to them."""

import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from bflnode.fl.support.text_file import parse_json, read_text

MAX_FILE_BYTES = 1024 * 1024
"""Far more than the options and node names in testnet.json take."""

OWN_DATA = ("imagefolder", "npz")
"""The values of `dataset` that read the user's files. A published set has the same test samples for all settings."""

_being_made: list[Path] = []


@contextmanager
def making_testnet(folder: Path) -> Iterator[None]:
    """Count the homes in a folder as a testnet's, although its testnet.json does not list them yet."""
    _being_made.append(resolved := folder.resolve())
    try:
        yield
    finally:
        _being_made.remove(resolved)


def is_testnet_home(root: Path) -> bool:
    """Whether a testnet has made this home. A guest's home is not one, even inside the testnet's folder."""
    root = root.resolve()
    with suppress(OSError, ValueError, KeyError, TypeError):
        return root.parent in _being_made or root.name in list(read_testnet_file(root.parent)["nodes"])
    return False


def is_testnet_key(path: Path) -> bool:
    """Whether a key file is a testnet's admission key, or lies in one of its homes."""
    path = path.resolve()
    if path.name == "admission.key":
        return path.parent in _being_made or (path.parent / "testnet.json").is_file()
    return is_testnet_home(path.parent.parent)


def has_public_data(options: Mapping[str, Any]) -> bool:
    """Whether a testnet with these options partitions a published dataset, and not the user's data."""
    is_own = options.get("sites") or options.get("data") or options.get("dataset") in (*OWN_DATA, "table")
    return not is_own


def repair_advice(root: Path) -> str:
    """How to restore a lost result in a testnet's home; empty for any other home."""
    if not is_testnet_home(root):
        return ""
    folder = shlex.quote(str(root.resolve().parent))
    return f"`bflnode testnet report {folder}` restores a task's result, once the testnet is stopped"


def read_testnet_file(folder: Path) -> Any:
    """The unchecked content of a folder's testnet.json; raises `OSError` or `ValueError`."""
    return parse_json(read_text(folder / "testnet.json", MAX_FILE_BYTES))
