"""Stores the pins of exact analyses beside the privacy ledger, which refers to them by id.

    data/privacy/row-sets/ID

Each file is named by the hash of its content, so that tasks on the same rows share their keys and sets.
"""

import hashlib
import io
import json
from collections.abc import Mapping
from dataclasses import astuple
from pathlib import Path

import numpy as np

from bflnode.fl.sums.differencing.columns import ColumnDigest
from bflnode.fl.sums.differencing.pins import Pin
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

from .held import ensure_folder

_ARRAYS = ("keys", "content", "unlabelled", "chosen", "actual")


def pin_files(pin: Pin) -> tuple[str, dict[str, bytes]]:
    """A pin's id, and the content of its files by name."""
    arrays = {}
    for name in _ARRAYS:
        np.save(buffer := io.BytesIO(), np.ascontiguousarray(getattr(pin, name)), allow_pickle=False)
        arrays[name] = buffer.getvalue()
    document = {
        "arrays": {name: _name(data) for name, data in arrays.items()},
        "columns": {key: astuple(digest) for key, digest in pin.columns.items()},
        "target": pin.target,
        "dropped": pin.dropped,
        "report_times": pin.report_times,
    }
    index = json.dumps(document, sort_keys=True).encode()
    return _name(index), {_name(data): data for data in (*arrays.values(), index)}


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
    folder = _folder(home)
    if not identifier or (index := _read(folder, identifier)) is None:
        return None
    document, arrays = json.loads(index), {}
    for name in _ARRAYS:
        if (data := _read(folder, document["arrays"][name])) is None:
            return None
        arrays[name] = np.load(io.BytesIO(data), allow_pickle=False)
    times: Mapping[str, list[float]] = document["report_times"]
    return Pin(
        columns={key: ColumnDigest(*fields) for key, fields in document["columns"].items()},
        target=document["target"],
        dropped=document["dropped"],
        report_times={key: tuple(values) for key, values in times.items()},
        **arrays,
    )


def _folder(home: Home) -> Path:
    return home.privacy_ledger.parent / "row-sets"


def _name(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=16).hexdigest()


def _read(folder: Path, name: str) -> bytes | None:
    with disk_errors(folder / name, "reading the row sets of an analysis"):
        try:
            data = (folder / name).read_bytes()
        except FileNotFoundError:
            return None
    return data if _name(data) == name else None
