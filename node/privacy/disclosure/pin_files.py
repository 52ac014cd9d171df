"""Stores the pins of exact analyses beside the privacy ledger, which refers to them by id.

data/privacy/row-sets/ID
"""

from functools import partial
from pathlib import Path

from bflnode.fl.analyses.differencing.pins import Pin
from bflnode.fl.analyses.differencing.serialisation import file_name, parse_pin, pin_files
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.privacy.held import ensure_folder
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors


def save_pin(home: Home, pin: Pin) -> str:
    """Store a pin durably and return its id; raises `StorageError`."""
    identifier, files = pin_files(pin)
    folder = _folder(home)
    ensure_folder(folder.parent)
    ensure_folder(folder)
    for name, data in files.items():
        if _read(folder, name) is None:
            with disk_errors(folder, "writing the row sets of an analysis"):
                write_durably(folder / name, data, mode=KEY_MODE)
    return identifier


def load_pin(home: Home, identifier: str) -> Pin | None:
    """A stored pin; None if one of its files is lost or damaged."""
    return parse_pin(identifier, partial(_read, _folder(home))) if identifier else None


def _folder(home: Home) -> Path:
    return home.privacy_ledger.parent / "row-sets"


def _read(folder: Path, name: str) -> bytes | None:
    with disk_errors(folder / name, "reading the row sets of an analysis"):
        try:
            data = (folder / name).read_bytes()
        except FileNotFoundError:
            return None
    return data if file_name(data) == name else None
