"""A task's pooled metrics and its best model, as JSON."""

from bflnode.consensus.chain.selection_terms import MILLIONTHS, PooledMetric
from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.chain.terms import selection_of
from bflnode.consensus.store.tables import METRICS
from bflnode.consensus.store.tree import StateReader
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.selection_types import PooledRound, Selection

MAX_ROUNDS = 1000
"""The latest rounds that an answer lists."""

FIRST_REPORTING_ROUND = 2
"""Sites score a model during the round after the one that made it."""


def selection_json(state: StateReader, task: Task) -> Selection | None:
    """The model selection of a task; None if it has none."""
    if task.terms is None or (selection := task.terms.selection) is None:
        return None
    rounds = [pooled for _, pooled in METRICS.scan(state, task.id)]
    has_ended = task.status in (TaskStatus.DONE, TaskStatus.VALUING) and not task.is_cancelled
    is_open = task.status not in (TaskStatus.DONE, TaskStatus.VALUING, TaskStatus.CANCELLED)
    return {
        "metric": selection.metric,
        "direction": "max" if selection.is_maximised else "min",
        "patience": selection.patience or None,
        "trains": selection.trains,
        "is_noisy": task.terms.epsilon_milli > 0,
        "is_evaluating": task.only_evaluates and task.status is TaskStatus.RUNNING,
        "is_pending": is_open and task.best is None and task.round <= FIRST_REPORTING_ROUND,
        "stopped_early": has_ended and task.round < task.specification.rounds,
        "best": None if task.best is None else pooled_json(task.best),
        "rounds": [pooled_json(pooled) for pooled in rounds[-MAX_ROUNDS:]],
    }


def best_text(task: Task) -> str:
    """A task's best pooled metric in a few words; empty if it has none."""
    if task.best is None or (selection := selection_of(task.terms)) is None:
        return ""
    value = f"{selection.metric} {format_metric(selection.metric, task.best.value / MILLIONTHS)}"
    return f"{value} in round {task.best.round}" if selection.trains else value


def pooled_json(pooled: PooledMetric) -> PooledRound:
    """One global model's pooled metric."""
    return {
        "round": pooled.round,
        "model": pooled.model.hex(),
        "value": pooled.value / MILLIONTHS,
        "samples": pooled.samples,
        "sites": pooled.sites,
    }
