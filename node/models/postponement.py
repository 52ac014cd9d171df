"""Marks a site's own model whose last try has failed, so that nobody waits for it until the next try.

data/rounds/TASK.KIND.postponed   empty, so that a full disk has room for it
"""

from pathlib import Path
from typing import Literal

from bflnode.node.config.home import Home
from bflnode.storage.errors import disk_errors

ModelKind = Literal["personalised", "local-only"]


def is_postponed(home: Home, task: bytes, kind: ModelKind) -> bool:
    """Whether a task's model waits for another try."""
    return _marker(home, task, kind).exists()


def postpone(home: Home, task: bytes, kind: ModelKind) -> None:
    """Set the marker."""
    with disk_errors(home.rounds, f"postponing a {kind} model"):
        _marker(home, task, kind).touch()


def resume(home: Home, task: bytes, kind: ModelKind) -> None:
    """Remove the marker, if it is set."""
    with disk_errors(home.rounds, f"resuming a {kind} model"):
        _marker(home, task, kind).unlink(missing_ok=True)


def resume_all(home: Home) -> None:
    """Remove all markers: a starting node tries everything again."""
    with disk_errors(home.rounds, "resuming the postponed models"):
        for path in home.rounds.glob("*.postponed"):
            path.unlink(missing_ok=True)


def _marker(home: Home, task: bytes, kind: ModelKind) -> Path:
    return home.rounds / f"{task.hex()}.{kind}.postponed"
