"""Ties a recipe's state folder to one version of its dataset, because a recipe may cache records there.

STATE/            the folder that the recipe gets
STATE@version     the dataset version that it belongs to; outside the folder, where a sandbox cannot change it
STATE@previous/   the state of the version before, from which the owner can copy files back
"""

import logging
import shutil
from contextlib import suppress
from pathlib import Path

from .installation import Installation

_log = logging.getLogger(__name__)


def baseline_state(task: Installation) -> str:
    """The state folder of a task's local-only baseline."""
    return f"{task.state}@baseline"


def is_current(installation: Installation) -> bool:
    """Whether the state is known to belong to the installation's dataset version, or it has none."""
    return not installation.data_version or _recorded_version(installation) == installation.data_version


def renew_state(installation: Installation) -> None:
    """Set aside the state of another dataset version, once no process uses it. Raises `OSError`.

    Version 0.4.0 recorded no dataset version, so its state stays.
    """
    state, previous = Path(installation.state), Path(f"{installation.state}@previous")
    if _recorded_version(installation) is not None and any(state.iterdir()):
        with suppress(FileNotFoundError):
            shutil.rmtree(previous)
        state.rename(previous)
        state.mkdir(mode=0o700)
        _log.warning("the dataset has changed, so the recipe starts with an empty state; the old one is %s", previous)
    _version_file(installation).write_text(installation.data_version)  # if this is lost, the state is renewed again


def _recorded_version(installation: Installation) -> str | None:
    path = _version_file(installation)
    return path.read_text(errors="replace") if path.exists() else None


def _version_file(installation: Installation) -> Path:
    return Path(f"{installation.state}@version")
