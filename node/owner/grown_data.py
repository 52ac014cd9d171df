"""The warning for an import that is too large for the count that an open task with bounded sums has registered."""

from collections.abc import Iterator
from contextlib import suppress

from bflnode.consensus.chain.terms import Screen, screen_of
from bflnode.consensus.rounds.screening.sum_bounds import max_persons
from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.home import HomeError
from bflnode.node.findings.screening import GROWTH_REMEDY
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event


def growth_warnings(gate: Gate, context: GateContext, name: str) -> Iterator[str]:
    """After an import: the open tasks that may now leave this site out.

    The bound holds for any data only up to `max_persons`. Similar rows come close to it, so there is no margin.
    """
    for task in context.tasks:
        is_bounded = not task.profile.has_clusters and screen_of(task.specification, task.terms) is not Screen.OFF
        if not (is_bounded and task.is_open and task.terms is not None):
            continue
        registration = last_registration(gate.ledger.entries(task.key))
        if registration is None or registration.dataset != name or not (task.takes_part or task.participant is None):
            continue
        most = max_persons(registration.count, task.terms.epsilon_milli)
        with suppress(DatasetError, HomeError):  # the task's own duties report a dataset that no longer fits
            if summary(gate.store.path(name)).units <= most:  # spares deriving the task's view
                continue
            if (persons := summary(gate.task_data(Event.COUNT, task, name).path).units) > most:
                is_hidden = task.profile.hides_updates
                effect = "spoil its rounds for all sites" if is_hidden else "be left out unpaid, or expelled"
                subject = f"task {task.specification.name!r} ({task.key[:12]})"
                yield _warning(name, persons, subject, registration.count, f"This site may {effect}")


def _warning(name: str, persons: int, task: str, count: int, effect: str) -> str:
    return (
        f"dataset {name} now trains on {persons:,} persons, but {task} has registered {count:,}. {effect}, because its "
        f"sums can be too large for that count: {GROWTH_REMEDY}"
    )
