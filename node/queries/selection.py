"""A task's pooled metrics and its best model, as JSON."""

from bflnode.consensus.chain.selection_terms import MILLIONTHS, PooledMetric
from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.store.tables import METRICS
from bflnode.consensus.store.tree import StateReader
from bflnode.node.api.selection_types import PooledRound, Selection

MAX_ROUNDS = 1000
"""The latest rounds that an answer lists."""


def selection_json(state: StateReader, task: Task) -> Selection | None:
    """The model selection of a task; None if it has none."""
    if task.terms is None or (selection := task.terms.selection) is None:
        return None
    rounds = [pooled for _, pooled in METRICS.scan(state, task.id)]
    has_ended = task.status in (TaskStatus.DONE, TaskStatus.VALUING) and not task.is_cancelled
    return {
        "metric": selection.metric,
        "direction": "max" if selection.is_maximised else "min",
        "patience": selection.patience or None,
        "trains": selection.trains,
        "is_noisy": task.terms.epsilon_milli > 0,
        "is_evaluating": task.only_evaluates and task.status is TaskStatus.RUNNING,
        "stopped_early": has_ended and task.round < task.specification.rounds,
        "best": None if task.best is None else pooled_json(task.best),
        "rounds": [pooled_json(pooled) for pooled in rounds[-MAX_ROUNDS:]],
    }


def pooled_json(pooled: PooledMetric) -> PooledRound:
    """One global model's pooled metric."""
    return {
        "round": pooled.round,
        "model": pooled.model.hex(),
        "value": pooled.value / MILLIONTHS,
        "samples": pooled.samples,
        "sites": pooled.sites,
    }
