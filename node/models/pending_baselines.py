"""The rounds of local-only baselines that a site has yet to train. The list outlives a restart and a withdrawal.

data/rounds/baselines/TASK.ROUND.ATTEMPT.BASE   an empty file for each; BASE is the model that the site received
"""

import re
from dataclasses import dataclass
from pathlib import Path

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.node.api.site_model_types import LOCAL_ONLY
from bflnode.node.config.home import Home
from bflnode.storage.errors import disk_errors

from .postponement import is_postponed

_NAME = re.compile(r"(?P<task>[0-9a-f]{64})\.(?P<round>[0-9]{1,9})\.(?P<attempt>[0-9]{1,3})\.(?P<base>[0-9a-f]{64})")


@dataclass(frozen=True, slots=True)
class PendingRound:
    """A round in which the site has trained for the task, but not yet alone."""

    slot: Slot
    base: BlobId


def pending_rounds(home: Home, task: str = "") -> list[PendingRound]:
    """The pending rounds of one task or of all, in the order of training. A postponed baseline has none."""
    with disk_errors(_folder(home), "listing the pending baselines"):
        names = [_NAME.fullmatch(path.name) for path in _folder(home).glob(f"{task}*")]
    found = [
        PendingRound(
            Slot(Hash(bytes.fromhex(name["task"])), int(name["round"]), int(name["attempt"])),
            BlobId(bytes.fromhex(name["base"])),
        )
        for name in filter(None, names)
        if not is_postponed(home, bytes.fromhex(name["task"]), LOCAL_ONLY)
    ]
    return sorted(found, key=lambda one: (one.slot.number, one.slot.attempt))


def add_pending(home: Home, pending: PendingRound) -> None:
    """Add a round, unless it is listed."""
    with disk_errors(_folder(home), "noting a round of the baseline"):
        _folder(home).mkdir(parents=True, exist_ok=True)
        _path(home, pending).touch()


def remove_pending(home: Home, *rounds: PendingRound) -> None:
    """Remove rounds, if they are listed."""
    with disk_errors(_folder(home), "removing a round of the baseline"):
        for pending in rounds:
            _path(home, pending).unlink(missing_ok=True)


def _folder(home: Home) -> Path:
    return home.rounds / "baselines"


def _path(home: Home, pending: PendingRound) -> Path:
    slot = pending.slot
    return _folder(home) / f"{slot.task.hex()}.{slot.number}.{slot.attempt}.{pending.base.hex()}"
