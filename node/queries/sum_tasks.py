"""How answers describe a task's method, and the learning rounds of tasks whose clients send vectors."""

from bflnode.consensus.economy.sum_terms import Method
from bflnode.consensus.economy.terms import sums_of
from bflnode.consensus.task import Task
from bflnode.node.workers.aggregation_jobs import rule_text

SPOILT = (
    "The sum of the clients' vectors was invalid, so the round changed nothing: at least one client sent a faulty "
    "vector. Two such rounds in a row cancel the task."
)

_METHODS = {
    Method.NEWTON: "Newton's method",
    Method.DESCRIBE: "descriptive statistics",
    Method.LINEAR: "exact linear regression",
    Method.LOGISTIC: "exact logistic regression",
    Method.COX: "exact Cox regression",
    Method.EVALUATE: "federated evaluation",
}


def method_name(task: Task) -> str:
    """`gradient`, `newton`, or the name of an analysis, as in a task file."""
    sums = sums_of(task.terms)
    return "gradient" if sums is None or sums.method is Method.MEAN else sums.method.name.lower()


def strategy_text(task: Task) -> str:
    """How a task aggregates, in a few words."""
    sums = sums_of(task.terms)
    if sums is None:
        return rule_text(task.specification)
    return _METHODS.get(sums.method, "FedAvg") + (" with secure aggregation" if sums.is_masked else "")
