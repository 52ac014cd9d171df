"""How answers describe a task's method, and the learning rounds of tasks whose clients send vectors."""

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import Screen, Terms, screen_of
from bflnode.node.task_profile import profile_of, task_profile
from bflnode.node.workers.aggregation.job_planning import optimiser_text, rule_text

SPOILT = (
    "The sum of the clients' vectors was invalid, so the round changed nothing: at least one client sent a faulty "
    "vector. Two such rounds in a row cancel the task."
)


def strategy_text(task: Task) -> str:
    """How a task aggregates, in a few words."""
    profile = profile_of(task)
    method = rule_text(task.specification, task.terms) if profile.has_clusters else profile.label
    return method + optimiser_text(task.terms)


def screen_text(specification: TaskSpecification, terms: Terms | None) -> str:
    """The screening of a task whose terms are in force. For sums, it says whether they are bounded."""
    mode, profile = screen_of(specification, terms), task_profile(specification, terms)
    if profile.has_clusters:
        return mode.name.lower()
    if mode is Screen.OFF:
        return "off: sums are not bounded, so one broken site can spoil the result"
    if profile.hides_updates:
        return "on: the total of the sums is bounded; an impossible total spoils its round"
    return "on: sums are bounded; a site's impossible sums are left out unpaid"
