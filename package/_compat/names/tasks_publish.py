"""Retired names of `bflnode.node.tasks.publish`."""

from pathlib import Path

from bflnode.fl.models.architectures import Architecture
from bflnode.node.tasks.initial_model import read_stored


def read_start(path: Path, model: Architecture) -> bytes:
    """Canonical weights to start from: an earlier result, or what becomes of a published model.

    Raises:
        OrderError: the file can't be read, or has no weights for this architecture.
    """
    return read_stored(path, model).weights
