"""Ties a recipe's state folder to one version of its dataset, because a recipe may cache records there.

STATE/            the folder that the recipe gets
STATE@version     the dataset version that it belongs to; outside the folder, where a sandbox cannot change it
STATE@previous/   the state of the version before, from which the owner can copy files back
STATE@size        the bytes of the model that the recipe has built, with its frozen weights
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


def record_model_size(installation: Installation, size_bytes: object) -> None:
    """Store the size that a recipe reports after training at a node; trials and experiments have no dataset version."""
    path = Path(f"{installation.state}@size")
    if installation.data_version and type(size_bytes) is int and size_bytes != _read_size(path):
        path.write_text(str(size_bytes))


def recorded_model_size(states: Path, prefix: str) -> int | None:
    """The largest size that is stored for the state folders whose names have a prefix; None if there is none."""
    sizes = map(_read_size, states.glob(f"{prefix}*@size"))
    return max((size for size in sizes if size is not None), default=None)


def _read_size(path: Path) -> int | None:
    try:
        return int(path.read_text())
    except (OSError, ValueError):
        return None


def _recorded_version(installation: Installation) -> str | None:
    path = _version_file(installation)
    return path.read_text(errors="replace") if path.exists() else None


def _version_file(installation: Installation) -> Path:
    return Path(f"{installation.state}@version")
