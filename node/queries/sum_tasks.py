"""How answers describe a task's method, and the learning rounds of tasks whose clients send vectors."""

from bflnode.consensus.chain.task import Task
from bflnode.node.task_profile import profile_of
from bflnode.node.workers.aggregation_jobs import rule_text
from bflnode.node.workers.optimiser_jobs import optimiser_text

SPOILT = (
    "The sum of the clients' vectors was invalid, so the round changed nothing: at least one client sent a faulty "
    "vector. Two such rounds in a row cancel the task."
)


def method_name(task: Task) -> str:
    """`gradient`, `newton`, or the name of an analysis, as in a task file."""
    return profile_of(task).method


def strategy_text(task: Task) -> str:
    """How a task aggregates, in a few words."""
    profile = profile_of(task)
    method = rule_text(task.specification, task.terms) if profile.has_clusters else profile.label
    return method + optimiser_text(task.terms)
