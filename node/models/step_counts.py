"""The optimiser steps that a site has taken for a task and for its local-only baseline.

data/rounds/steps/TASK   a line `TRAINING ROUND STEPS` for each training; a later line of a round replaces an earlier

They are not in the journal, which is pruned, and which others may read: steps show a site's sample count.
"""

import re
from typing import Literal

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import Hash
from bflnode.node.api.site_model_types import Verdict
from bflnode.node.config.home import Home
from bflnode.node.privacy.held import ensure_folder
from bflnode.storage.errors import disk_errors

Training = Literal["task", "baseline", "new-baseline"]
"""`new-baseline` starts from the initial model, as in the first round or after a withdrawal."""

_LINE = re.compile(r"^(task|baseline|new-baseline) (\d{1,9}) (\d{1,18})\n", re.MULTILINE)


def record_steps(home: Home, slot: Slot, training: Training, steps: int) -> None:
    """Note a finished training, unless its steps are unknown."""
    if steps:
        ensure_folder(folder := home.rounds / "steps")
        with disk_errors(folder, "noting a round's steps"), (folder / slot.task.hex()).open("ab") as file:
            file.write(f"{training} {slot.number} {steps}\n".encode())


def with_steps(verdict: Verdict | None, home: Home, task: Hash) -> Verdict | None:
    """A verdict with the steps of both its models, unless the record is incomplete, as after an update or a restore."""
    if verdict is None:
        return None
    path = home.rounds / "steps" / task.hex()
    with disk_errors(path, "reading a task's steps"):
        lines = _LINE.findall(path.read_text("ascii", "replace")) if path.exists() else []
    federated: dict[str, int] = {}
    alone: dict[str, int] = {}
    for training, number, steps in lines:
        if not verdict.get("is_final") and int(number) > (verdict["round"] or 0):
            continue
        if training == "task":
            federated[number] = int(steps)
        elif training == "new-baseline":
            alone = {number: int(steps)}
        elif alone:
            alone[number] = int(steps)
    if not (alone and alone.keys() <= federated.keys()):
        return verdict
    return {**verdict, "task_steps": sum(federated.values()), "baseline_steps": sum(alone.values())}
