"""How answers describe a task's method, and the learning rounds of tasks whose clients send vectors."""

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import sums_of
from bflnode.node.tasks.notes import method_text
from bflnode.node.workers.aggregation_jobs import rule_text

SPOILT = (
    "The sum of the clients' vectors was invalid, so the round changed nothing: at least one client sent a faulty "
    "vector. Two such rounds in a row cancel the task."
)


def method_name(task: Task) -> str:
    """`gradient`, `newton`, or the name of an analysis, as in a task file."""
    sums = sums_of(task.terms)
    return "gradient" if sums is None or sums.method is Method.MEAN else sums.method.name.lower()


def strategy_text(task: Task) -> str:
    """How a task aggregates, in a few words."""
    return rule_text(task.specification) if sums_of(task.terms) is None else method_text(task.terms)
