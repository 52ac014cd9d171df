"""Restarts the unfinished runs of version 0.11.0 or earlier whose rounds a later correction has changed."""

import logging
import sys
from pathlib import Path

from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.simulation.attacks import ON_WEIGHTS, Attack
from bflnode.fl.tensors.weights import DType

from .store import RunFolder, RunState

_log = logging.getLogger(__name__)


def resumable_state(run: RunFolder, model: TaskModel, method: object, attack: Attack | None) -> RunState | None:
    """A run's checkpoint. It is removed if its rounds computed with BatchNorm's statistics as with weights."""
    state = run.state()
    if state is None or state.usage is not None:
        return state
    statistics = model.roles.statistics
    if not any(spec.name in statistics and spec.dtype is DType.F32 for spec in model.table.tensors):
        return state
    if not (_uses_delta(method) or (attack and attack.share and (attack.name in ON_WEIGHTS or _uses_delta(attack)))):
        return state
    _log.warning(
        "%s restarts from round 1: an earlier version began it, whose `delta` and attacks also changed BatchNorm's "
        "statistics",
        run.path.name,
    )
    (run.path / "state.json").unlink()
    return None


def _uses_delta(rule: object) -> bool:
    from bflnode.fl.methods._own_hooks import own_classes

    files = (getattr(sys.modules.get(base.__module__), "__file__", None) for base in own_classes(type(rule)))
    return any(b"delta" in Path(file).read_bytes() for file in files if file and Path(file).is_file())
