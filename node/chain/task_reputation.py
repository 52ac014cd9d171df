"""The reputation table as it stood during one task, and the accounts that it barred from that task.

The chain stores only the present table. An earlier one is replayed from the outcomes of the requester's tasks.
"""

from collections.abc import Mapping

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import BAR, NEW, POINT, advanced, earned, present_entry, settled_rounds
from bflnode.consensus.economy.reputation_history import NotedTask, noted_tasks, steps, stored_shapley_values
from bflnode.consensus.economy.scheduling import ENDED, requester_of
from bflnode.consensus.state.archive import registrations
from bflnode.consensus.state.membership import current_key, lineage
from bflnode.consensus.state.tables import PARTICIPANTS, participant_key
from bflnode.consensus.state.task_tables import REPUTATIONS, ReputationEntry
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.bars import Bar
from bflnode.storage.task_archives import MissingArchiveError

MAX_REPLAYED_TASKS = 200
"""A requester's ended tasks that one request reads, on the thread that also runs consensus."""


def replayed_tasks(state: StateReader, requester: AccountId) -> tuple[NotedTask, ...]:
    """The outcomes of a requester's ended tasks; empty if there are too many, or if the node lacks an archive."""
    ended = requester_of(state, current_key(state, requester)).ended
    try:
        noted = noted_tasks(state, requester) if ended <= MAX_REPLAYED_TASKS else ()
    except MissingArchiveError:
        return ()
    return noted if len(noted) == ended else ()  # a state without its archives lacks the older outcomes


def neutral_reason(state: StateReader, task: Task, account: AccountId) -> str:
    """Why an ended task with a neutral outcome earned an account no point, as a clause."""
    keys, rounds = lineage(state, current_key(state, account)), settled_rounds(state, task)
    entries = [one for key in keys if (one := PARTICIPANTS.get(state, participant_key(task.id, key)))]
    included = sum(one.included for one in entries)
    if not 0 < rounds <= 2 * included:
        return f"took part in {included} of {rounds} rounds, fewer than half"
    if included <= sum(one.unchanged for one in entries):
        return "sent only unchanged models"
    shapley_values = stored_shapley_values(state, task.id) or {}
    return f"had no positive Shapley value ({sum(shapley_values.get(key, 0) for key in keys) / 1e6:.4f})"


def entries_during(state: StateReader, task: Task, accounts: list[AccountId]) -> Mapping[AccountId, ReputationEntry]:
    """The accounts' entries now, or just before the task ended; empty where they are unknown."""
    if task.terms is None or not accounts:
        return {}
    if task.status not in ENDED:
        return {account: present_entry(state, task.requester, account) for account in accounts}
    noted = replayed_tasks(state, task.requester)
    place = next((place for place, one in enumerate(noted) if one.task.id == task.id), None)
    if place is None:
        return {}
    return {account: steps(noted[:place], account)[-1].entry if place else NEW for account in accounts}


def task_bars(state: StateReader, task: Task) -> list[Bar]:
    """The accounts that never registered for a task, and whose reputation forbade it."""
    if task.terms is None:
        return []
    requester = current_key(state, task.requester)
    # An account whose tasks were all good has never been barred, which spares most requests the replay.
    rated = [
        AccountId(key[len(requester) :]) for key, one in REPUTATIONS.scan(state, requester) if one.tasks > one.good
    ]
    registered = {current_key(state, one.account) for one in registrations(state, task.id)} if rated else set()
    entries = entries_during(state, task, [account for account in rated if account not in registered])
    return [bar for account, entry in entries.items() if (bar := bar_of(account, entry))]


def task_bar(state: StateReader, task: Task, account: AccountId) -> Bar | None:
    """One account's bar from a task, if it has one."""
    return next((bar for bar in task_bars(state, task) if bar["account"] == account_text(account)), None)


def bar_of(account: AccountId, entry: ReputationEntry) -> Bar | None:
    """The bar that an entry causes, if any."""
    if earned(entry) >= BAR:
        return None
    return {
        "account": account_text(account),
        "standing": score_of(entry),
        "earned": earned(entry) / POINT,
        "threshold": BAR / POINT,
        "bad": entry.bad,
    }


def score_of(entry: ReputationEntry) -> float:
    """An entry's reputation score, in points."""
    return (earned(entry) + advanced(entry)) / POINT
