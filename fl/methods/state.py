"""The encoding of `AggregationInput.state` for checkpoints: an .npz archive of its arrays, and the rest as JSON.

It is decoded anew in every round, so a resumed run sees the same values as an uninterrupted one. Decoding runs no code.
"""

import io
import json
from collections.abc import Callable, Mapping
from typing import Any
from zipfile import BadZipFile

import numpy as np

from .method import MethodError

_CONTAINERS: Mapping[str, Callable[[Any], Any]] = {"list": list, "tuple": tuple, "set": set, "dict": dict}
"""A subclass, such as a `defaultdict`, is refused, because it would return as another type."""


def encode_state(state: object) -> bytes:
    """Encode a state; raises `MethodError` for a value of an unsupported type."""
    file, arrays = io.BytesIO(), list[Any]()
    try:
        structure = json.dumps(_encoded(state, arrays)).encode()
    except (RecursionError, ValueError) as error:
        raise MethodError(
            f"gathered.state cannot be stored ({error}): use numbers, strings, numpy arrays, and plain lists, tuples, "
            "sets and dictionaries"
        ) from error
    np.savez(file, *arrays, structure=np.frombuffer(structure, dtype=np.uint8))
    return file.getvalue()


def decode_state(content: bytes) -> Any:
    """Decode a state; raises `ValueError` if it is damaged."""
    try:
        with np.load(io.BytesIO(content), allow_pickle=False) as archive:
            return _decoded(json.loads(archive["structure"].tobytes()), archive)
    except (BadZipFile, EOFError, KeyError, TypeError) as error:
        raise ValueError(str(error)) from error


def _encoded(value: Any, arrays: list[Any]) -> object:
    """A scalar stands for itself. Anything else is a pair of its kind and its content."""
    value = value.item() if isinstance(value, np.generic) else value
    if value is None or isinstance(value, int | float | str):
        return value
    if type(value) is np.ndarray and not value.dtype.hasobject:
        arrays.append(value)
        return ["array", len(arrays) - 1]
    if type(value) not in _CONTAINERS.values():
        raise ValueError(f"it holds {'an array of objects' if type(value) is np.ndarray else type(value).__name__}")
    items = value.items() if isinstance(value, dict) else value
    return [type(value).__name__, [_encoded(item, arrays) for item in items]]


def _decoded(value: object, archive: Mapping[str, Any]) -> Any:
    if not isinstance(value, list):
        return value
    kind, content = value
    if kind == "array":
        return archive[f"arr_{content}"]
    return _CONTAINERS[kind](_decoded(item, archive) for item in content)
