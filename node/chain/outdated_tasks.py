"""The state of an outdated task, and the advice on it. `consensus.chain.outdated` has the definition.

No node accepts such a task, registers for it or trains it. The upgrade to edition 13 ends and refunds it. Until then it
runs into its deadlines like any task that nobody works on. A missing update costs neither stake nor reputation.
"""

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.outdated import OLDEST_TRAINED_EDITION, is_outdated
from bflnode.consensus.chain.task import STOPPABLE, Phase, Task, TaskStatus
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.tables import SETTLED, current_edition, current_rules, round_of, settled_key
from bflnode.consensus.state.tree import StateReader

OUTDATED = (
    f"it is outdated: it has the terms of an edition before {OLDEST_TRAINED_EDITION}, which can give wrong results, so "
    "no node trains it"
)


def is_stranded(state: StateReader, task: Task) -> bool:
    """Whether an open task will not finish its training, because it is outdated. A round past COMMIT completes."""
    if task.status not in STOPPABLE or task.has_trained or not is_outdated(task):
        return False
    current = round_of(state, task.id)
    return current is None or current.phase is Phase.COMMIT or task.round < task.specification.rounds


def has_lapsed(state: StateReader, task: Task) -> bool:
    """Whether an outdated task was cancelled by the upgrade, or for lack of updates, participants or acceptance."""
    if task.status is not TaskStatus.CANCELLED or not is_outdated(task):
        return False
    if current_rules(state).ends_outdated_tasks:
        return True
    last = SETTLED.get(state, settled_key(task.id, task.round))
    return last is None or sum(client.committed is not None for client in last.clients) < task.fewest_clients


def outdated_reason(state: StateReader, task: Task) -> str:
    """The cause, the consequences and the next step for a task that is stranded or has lapsed; otherwise empty."""
    if is_stranded(state, task):
        refund = "Its unspent escrow is refunded when the upgrade or a deadline ends it"
    elif has_lapsed(state, task):
        refund = "Its unspent escrow was refunded"
    else:
        return ""
    kept = "its finished rounds, models and privacy charges stay"
    return f"{OUTDATED}. {refund}, and {kept}. Next: {outdated_remedy(state, task)}"


def outdated_remedy(state: StateReader, task: Task) -> str:
    """The steps that get an outdated task's result under today's terms, in their order."""
    has_series = task.repeats and any(one.repeats for one in open_tasks(state))
    source = 0 if task.repeats else task.number  # only a copy of the genesis task gets a reward that a member can pay
    step = f"publish it again with `bflnode task publish {source}`, which names anything that it cannot copy"
    if has_series:
        step = "see `bflnode task list` for its successor, which has today's terms"
    if current_edition(state) < LATEST_EDITION:
        return f"upgrade the chain (see `bflnode chain upgrade status`), then {step}"
    return step
