"""Outdated tasks: those with the terms of an earlier edition, which can give wrong results, and which no node trains.

The ledger knows nothing of this. Such a task gets no acceptance, registration or update, so it runs into its deadlines
and is refunded like any task that nobody works on. A missing update costs neither stake nor reputation.
"""

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.sum_terms import analysis_version
from bflnode.consensus.chain.task import Phase, Task, TaskStatus
from bflnode.consensus.chain.terms import sums_of, takes_kept_clusters, terms_in_force
from bflnode.consensus.store.tables import SETTLED, current_edition, round_of, settled_key
from bflnode.consensus.store.tree import StateReader

OLDEST_TRAINED_EDITION = 12
"""Its tasks train to their end also on a chain with a later edition, so this does not follow `LATEST_EDITION`."""

OUTDATED = "it is outdated: it has the terms of an earlier edition, which can give wrong results, so no node trains it"

_UNFINISHED = (TaskStatus.PROPOSED, TaskStatus.REGISTRATION, TaskStatus.RUNNING)


def is_outdated(task: Task) -> bool:
    """Whether a task would have other terms or flags had it begun under `OLDEST_TRAINED_EDITION`.

    The state does not record a task's edition, and that would not be enough: a repeating task copies the terms of its
    predecessor. A task of an earlier edition that no later correction changes is not outdated.
    """
    rules, terms, sums = rules_of(OLDEST_TRAINED_EDITION), task.terms, sums_of(task.terms)
    return (
        terms_in_force(terms, rules) != terms
        or (sums is not None and sums.is_analysis and sums.version < analysis_version(rules))  # the requester sets it
        or not task.rotates_queue
        or (takes_kept_clusters(task.specification, terms) and not task.keeps_clusters)
    )


def is_stranded(state: StateReader, task: Task) -> bool:
    """Whether an open task will not finish its training, because it is outdated. A round past COMMIT completes."""
    if task.status not in _UNFINISHED or task.has_trained or not is_outdated(task):
        return False
    current = round_of(state, task.id)
    return current is None or current.phase is Phase.COMMIT or task.round < task.specification.rounds


def has_lapsed(state: StateReader, task: Task) -> bool:
    """Whether an outdated task was cancelled for lack of updates, participants or acceptance."""
    if task.status is not TaskStatus.CANCELLED or not is_outdated(task):
        return False
    last = SETTLED.get(state, settled_key(task.id, task.round))
    return last is None or sum(client.committed is not None for client in last.clients) < task.fewest_clients


def outdated_reason(state: StateReader, task: Task) -> str:
    """The cause, the consequences and the next step for a task that is stranded or has lapsed; otherwise empty."""
    if is_stranded(state, task):
        refund = "Its unspent escrow is refunded when it ends, at the latest by its deadlines"
    elif has_lapsed(state, task):
        refund = "Its unspent escrow was refunded"
    else:
        return ""
    kept = "its finished rounds, models and privacy charges stay"
    return f"{OUTDATED}. {refund}, and {kept}. Next: {outdated_remedy(state, task)}"


def outdated_remedy(state: StateReader, task: Task) -> str:
    """The steps that get an outdated task's result under today's terms, in their order."""
    steps = []
    if current_edition(state) < LATEST_EDITION:
        steps.append("upgrade the chain (see `bflnode chain upgrade status`)")
    if task.status in _UNFINISHED and task.terms is not None and task.terms.epsilon_milli:
        steps.append(f"free the privacy budget that the task has reserved ({_ways_to_end(task)})")
    source = 0 if task.repeats else task.number  # only a copy of the genesis task gets a reward that a member can pay
    steps.append(f"publish it again with `bflnode task publish {source}`, which names anything that it cannot copy")
    return ", then ".join(steps)


def _ways_to_end(task: Task) -> str:
    """The requester of a founding task may have no key, so a decision is always named too."""
    decision = f"ask the members to end it sooner with `bflnode decision draft --stop-task {task.number} --send`"
    if task.is_cancelled:
        return f"it is cancelled, so wait for its round's deadline, or {decision}"
    return f"run `bflnode task cancel {task.number}` at its requester, or {decision}"
