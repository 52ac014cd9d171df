"""Who cannot join a task, and for which sites a task waits, read from the state for commands and health checks."""

from collections.abc import Collection

from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.chain.task import STOPPABLE, Exclusion, Phase, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import Screen, Terms, screen_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import present_entry
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.registration import has_broken_too_often, is_expelled
from bflnode.consensus.state.membership import current_key, is_left_out, is_removed
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, all_tasks, participant_key, round_of, settled_key
from bflnode.consensus.state.task_tables import VALUATIONS, Stage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.bars import bar_reason
from bflnode.node.task_profile import profile_of

from .outdated_tasks import OUTDATED, is_stranded
from .task_history import recent_tasks
from .task_reputation import bar_of, task_bar

TOO_LATE = (
    "the task's last round has begun without this node, so it does not register and spends no privacy budget, "
    "unless the task has to wait for more sites"
)

NOT_NAMED = "it names its sites, and this member is not one of them: ask the requester for a task that names it"

EXCLUSION_REASONS = {
    Exclusion.NO_COMMIT: "no update in time",
    Exclusion.NO_REVEAL: "update not revealed in time",
    Exclusion.COPY: "update is a copy",
    Exclusion.UNAVAILABLE: "update not delivered",
    Exclusion.OVERSIZED: "update oversized",
    Exclusion.DISAGREES: "update disagrees",
    Exclusion.LABELS: "label check failed",
}
"""Why a round left a client out, in a few words."""


def awaited_approval(
    requester: AccountId, terms: Terms | None, listed: Collection[str], *, is_enabled: bool, is_founding: bool
) -> str:
    """Why a task waits for the owner, if it does. `is_enabled`: `tasks.automatic` or `tasks.repetitions` covers it."""
    if not is_enabled:
        return "it waits for your approval: run `bflnode task approve`, or register with `bflnode task register`"
    if listed and not is_founding and terms is not None and account_text(requester) not in listed:
        return "its requester is not among tasks.requesters, so it needs `bflnode task approve`"
    return ""


def registration_refusal(state: StateReader, task: Task, account: AccountId) -> str:
    """Why `consensus.rounds.registration.register` refuses this account for an open task, whatever its data, in ASCII.

    Empty if it does not, if the account takes part already, or if the task is over. An outdated task is refused by the
    node instead, also for an account that is registered.
    """
    if task.status not in STOPPABLE:
        return ""
    if is_outdated(task):
        return f"{OUTDATED}. See `bflnode task show {task.number}`"
    participant = PARTICIPANTS.get(state, participant_key(task.id, account))
    if participant is not None and not participant.is_leaving:
        return ""
    has_terms = task.terms is not None
    bar = bar_of(account, present_entry(state, task.requester, account)) if has_terms else None
    reasons = (
        (is_removed(state, account), "a decision has removed this account or replaced its key: see `bflnode health`"),
        (is_left_out(state, task.terms, account), NOT_NAMED),
        (
            bool(task.cohort) and account not in task.cohort,
            "its cohort is closed, because secure aggregation without noise pins the sites of the first round: ask "
            "the requester for a new task",
        ),
        (
            has_terms and has_broken_too_often(participant),
            "it has expelled this node for updates that it committed to and did not deliver, or that were oversized: "
            "see `bflnode reward explain`, and run `bflnode doctor` before the next task",
        ),
        (
            bar is not None,
            f"this account is barred from training for the requester: {bar and bar_reason(bar)}. It recovers as the "
            "requester's tasks end: see `bflnode reputation history`",
        ),
        (
            task.clients >= task.specification.clients_max,
            f"all its {task.clients} participant slots are taken: try again if a participant leaves",
        ),
    )
    return next((reason for applies, reason in reasons if applies), "")


def has_expelled(state: StateReader, task: Task, account: AccountId) -> bool:
    """Whether a task has expelled an account for good."""
    return task.terms is not None and is_expelled(PARTICIPANTS.get(state, participant_key(task.id, account)))


def expulsion_text(task: Task) -> str:
    """What an expelled node tells its operator."""
    text = f"{task_label(task)} has expelled this node, because it did not deliver updates that it committed to"
    is_screened = screen_of(task.specification, task.terms) is not Screen.OFF
    return text + ", or screening rejected them as oversized" * is_screened


def task_notes(state: StateReader, account: AccountId) -> list[str]:
    """Why open tasks have no work or no pay for an account; while it is in none of them, also the last task."""
    notes, tasks = [], list(open_tasks(state))
    if not any(PARTICIPANTS.get(state, participant_key(task.id, account)) for task in tasks):
        tasks += [task for task in recent_tasks(state)[-1:] if task not in tasks]
    for task in tasks:
        if is_stranded(state, task):
            notes.append(f"{task_label(task)} is outdated, so no node trains it: see `bflnode task show {task.number}`")
            continue
        if is_expelled_here := has_expelled(state, task, account):
            notes.append(f"{expulsion_text(task)}: see `bflnode reward explain --task {task.number}`")
        elif bar := task_bar(state, task, account):
            notes.append(f"barred from {task_label(task)}: {bar_reason(bar)}; see `bflnode reputation history`")
        elif unpaid := _unpaid_note(state, task, account):
            notes.append(unpaid)
        if task.status is TaskStatus.REGISTRATION and not is_expelled_here:
            expected = task.awaited_clients
            notes.append(f"{task_label(task)} waits for sites: {task.clients} of {expected} have registered")
    return notes


def _unpaid_note(state: StateReader, task: Task, account: AccountId) -> str:
    """Why the last round of training paid a participant nothing; empty if it did pay, or will pay by contribution."""
    if task.only_evaluates or PARTICIPANTS.get(state, participant_key(task.id, account)) is None:
        return ""
    number = min(last_settled(state, task), task.round - task.has_trained)
    settled = SETTLED.get(state, settled_key(task.id, number))
    own = None if settled is None else next((one for one in settled.clients if one.account == account), None)
    if own is None or own.gross:
        return ""
    reason = EXCLUSION_REASONS.get(own.exclusion, "model unchanged" * own.is_unchanged)
    command = f"bflnode reward explain {number} --task {task.number}"
    return reason and f"unpaid in round {number} of {task_label(task)}: {reason}; see `{command}`"


def task_label(task: Task) -> str:
    """A task in a message."""
    return f"task {task.number} ({task.specification.name!r})"


def awaited_sites(state: StateReader, task: Task) -> tuple[AccountId, ...]:
    """The sites without which a task does not go on, and whose next step is outstanding, in ascending order.

    These are the members of a pinned cohort, the clients of a task that waits for all, and the clients whose masks are
    needed. They may well be at work.
    """
    if task.terms is None or task.status not in STOPPABLE or is_stranded(state, task):
        return ()
    members = ((account, PARTICIPANTS.get(state, participant_key(task.id, account))) for account in task.cohort)
    awaited = {account for account, participant in members if participant is None or participant.is_leaving}
    if (current := round_of(state, task.id)) is not None:
        clients = [client for client in current.clients if client.exclusion is Exclusion.NONE]
        if current.phase is Phase.COMMIT and (task.cohort or task.terms.waits_for_all):
            awaited.update(client.account for client in clients if client.committed is None)
        elif current.phase is Phase.REVEAL and profile_of(task).needs_all_updates:
            awaited.update(client.account for client in clients if client.committed and client.revealed is None)
    return tuple(sorted(awaited))


def awaits_validation_key(state: StateReader, task: Task) -> bool:
    """Whether a task's contributions cannot be evaluated until its requester unseals the validation set."""
    valuation = VALUATIONS.get(state, task.id) if task.status is TaskStatus.VALUING else None
    return valuation is not None and valuation.stage is Stage.UNSEAL


def void_round_cause(state: StateReader, task: Task, last: SettledRound) -> tuple[str, str]:
    """Why a round ended without an aggregation, and the remedy. Its record shows how far the last attempt came."""
    committed = sum(client.committed is not None for client in last.clients)
    if committed < task.fewest_clients and (masked := _masked_task_with_other_sites(state, task, last)):
        return (
            f"{committed} of {len(last.clients)} clients sent an update. It lacks a site of the masked task "
            f"{masked.number}, and sites refuse that on the same dataset, since subtracting the results exposes it",
            "publish it again with all of those sites or with an epsilon, or ask each site to approve it with "
            "`--allow other-sites`. If it has another dataset, raise deadlines.training instead",
        )
    if committed < task.fewest_clients:
        return (
            f"{committed} of {len(last.clients)} clients finished training before the deadline",
            "check the clients' logs, and publish it again, with a longer times.training if they are slow",
        )
    if last.included:
        deadline_s = task.specification.deadlines.aggregate_ms / 1000
        return (
            "the validators did not finish and approve an aggregation in time",
            "run `bflnode health` at the validators, and publish it again, with a longer times.aggregation "
            f"(now {deadline_s:g} s) if they are slow",
        )
    return (
        "too few valid updates reached the validators in time",
        "check the logs of its clients and validators, and publish it again, with lower rates in [links] if "
        "transfers are slow",
    )


def _masked_task_with_other_sites(state: StateReader, task: Task, first: SettledRound) -> Task | None:
    """The newest task whose pinned cohort can make sites refuse the first round of a task without noise."""
    if task.round > 1 or (task.terms is not None and task.terms.epsilon_milli):
        return None
    clients = {current_key(state, client.account) for client in first.clients}
    for other in reversed(all_tasks(state)):
        cohort = {current_key(state, account) for account in other.cohort}
        if other.id != task.id and cohort & clients and cohort - clients:
            return other
    return None
