"""The epsilons at which a privacy budget covers many tasks on a table, for the plan of such a task."""

from bisect import bisect_left
from dataclasses import replace

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import MAX_EPSILON_MILLI, Terms
from bflnode.node.duties.auto_cancel import settings_obstacle
from bflnode.node.owner.enrolment import approval_entry
from bflnode.node.privacy.accounting.budget import balance
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.gate import EPSILON_STEP_MILLI, Gate
from bflnode.node.privacy.guarantee import cost_of
from bflnode.node.tasks.task_file import MILLI

from .quote import PacedEpsilon

TASK_COUNTS = (12, 24)
"""Monthly retraining for one year, and for two."""

CANCELLING_STEP_MILLI = 100
"""The precision of `min_cancelling_epsilon`."""


def paced_epsilons(terms: Terms, left: float, count: int = 0) -> list[PacedEpsilon]:
    """The largest epsilon for each of `TASK_COUNTS`, or 0 if none fits.

    As in `tasks_left`, each task pays for a new count, because a retraining usually follows a new export.

    Args:
        terms: the task's, in force.
        left: the unspent budget, as mu².
        count: the site's published count, which decides delta.
    """
    steps = range(EPSILON_STEP_MILLI, MAX_EPSILON_MILLI + 1, EPSILON_STEP_MILLI)

    def largest(tasks: int) -> float:
        def exceeds(epsilon_milli: int) -> bool:
            cost = cost_of(replace(terms, epsilon_milli=epsilon_milli), count)
            return tasks * (cost.models + cost.count) > left

        return bisect_left(steps, True, key=exceeds) * EPSILON_STEP_MILLI / MILLI

    return [{"tasks": tasks, "epsilon": largest(tasks)} for tasks in TASK_COUNTS]


def dataset_epsilons(gate: Gate, context: GateContext, task: TaskView, name: str) -> list[PacedEpsilon]:
    """`paced_epsilons` for a dataset's budget before a private draft. Needs a limit; raises as `approval_entry`."""
    assert task.terms is not None, "a private task has terms"
    entry = approval_entry(gate, context, task, name)
    after = balance(gate.store, context, entry.budget, entry)
    return paced_epsilons(task.terms, after.limit - after.committed + entry.reserved, entry.count or after.count)


def min_cancelling_epsilon(specification: TaskSpecification, terms: Terms) -> float:
    """The epsilon from which a task is cancelled automatically, rounded up. The task's own must allow that."""
    steps = range(CANCELLING_STEP_MILLI, terms.epsilon_milli, CANCELLING_STEP_MILLI)
    cancelling = (one for one in steps if not settings_obstacle(specification, replace(terms, epsilon_milli=one)))
    return next(cancelling, terms.epsilon_milli) / MILLI
