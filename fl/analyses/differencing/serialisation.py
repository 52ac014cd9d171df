"""A pin as files that are named by the hash of their content, so that tasks on the same rows share keys and sets."""

import hashlib
import io
import json
from collections.abc import Callable, Mapping
from dataclasses import astuple

import numpy as np

from .columns import ColumnDigest
from .pins import Pin

_ARRAYS = ("keys", "content", "unlabelled", "chosen", "actual")


def pin_files(pin: Pin) -> tuple[str, dict[str, bytes]]:
    """A pin's id, and the content of its files by name."""
    arrays = {}
    for name in _ARRAYS:
        np.save(buffer := io.BytesIO(), np.ascontiguousarray(getattr(pin, name)), allow_pickle=False)
        arrays[name] = buffer.getvalue()
    document = {
        "arrays": {name: file_name(data) for name, data in arrays.items()},
        "columns": {key: astuple(digest) for key, digest in pin.columns.items()},
        "target": pin.target,
        "dropped": pin.dropped,
        "report_times": pin.report_times,
    }
    index = json.dumps(document, sort_keys=True).encode()
    return file_name(index), {file_name(data): data for data in (*arrays.values(), index)}


def parse_pin(identifier: str, read: Callable[[str], bytes | None]) -> Pin | None:
    """The inverse of `pin_files`; None if `read` lacks one of the files."""
    if (index := read(identifier)) is None:
        return None
    document, arrays = json.loads(index), {}
    for name in _ARRAYS:
        if (data := read(document["arrays"][name])) is None:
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


def file_name(data: bytes) -> str:
    """The name of a file with this content."""
    return hashlib.blake2b(data, digest_size=16).hexdigest()
