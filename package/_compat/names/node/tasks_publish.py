"""Retired names of `bflnode.node.tasks.publish`."""

from pathlib import Path

from bflnode.fl.models.architectures import Architecture
from bflnode.node.tasks.assembly import check_for_venue
from bflnode.node.tasks.conditions import refuse
from bflnode.node.tasks.initial_model import read_stored
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.node.tasks.venues import PUBLISHED


def check_publishable(settings: TaskSettings) -> None:
    """Refuse settings that conflict, have no effect, or lack the samples that they need; raises `OrderError`."""
    refuse(PUBLISHED.unsupported, settings)
    check_for_venue(settings, PUBLISHED)


def read_start(path: Path, model: Architecture) -> bytes:
    """Canonical weights to start from: an earlier result, or what becomes of a published model.

    Raises:
        OrderError: the file can't be read, or has no weights for this architecture.
    """
    return read_stored(path, model).weights
