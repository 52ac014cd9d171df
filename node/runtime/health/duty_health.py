"""Whether a node does its job: findings from its failing duties, its account, and the outcomes of its tasks.

Pure, like `findings`, which covers consensus and the machine. A problem makes the node not ready. A warning does not:
it reports a failure that is over, may not repeat, or is another operator's.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import MAX_PROPOSED_MS, Exclusion, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.transaction import ActionKind, SumOutcome
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.rounds.duties import Train, last_settled
from bflnode.consensus.rounds.registration import has_broken_too_often
from bflnode.consensus.state.membership import DECISIONS, admission_obstacle, is_removed
from bflnode.consensus.state.tables import (
    ACCOUNTS,
    PARTICIPANTS,
    SETTLED,
    STAKES,
    TASKS,
    current_attendance,
    participant_key,
    settled_key,
    stake_of,
)
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.validators.staking import ValidatorStatus, validator_status
from bflnode.node.api.wait_types import duty_text
from bflnode.node.chain.outdated_tasks import OUTDATED, has_lapsed, is_stranded, outdated_remedy
from bflnode.node.chain.participation import awaited_sites, expulsion_text, has_expelled, task_label, void_round_cause
from bflnode.node.chain.task_history import is_replaced, recent_tasks
from bflnode.node.config.account_labels import named_account
from bflnode.node.duties.failures import PERSISTENT_FAILURES, Failure, is_enrolled, is_learning
from bflnode.node.findings.label_warnings import LabelWarning, remedy_text
from bflnode.node.findings.screening import spoilt_cause
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.support.formatting import duration, moment
from bflnode.node.sync.peer_access import NOT_A_MEMBER, REMOVED
from bflnode.node.task_profile import profile_of

from .findings import Cause, Finding
from .screening_health import LabelVerdict, requester_findings, screening_findings
from .standing_advice import HOW_TO_RETURN, advice

REPORTED_MS = 86_400_000
"""How long a cancelled task is reported: an operator who looks once a day sees it."""

_BY_REQUESTER = "by its requester"

SEARCHED_ROUNDS = 10
"""Settled rounds in which a former client's last part is looked for; each has to be decoded."""

OWNER_ONLY = "run `bflnode health` on the node's machine to see the error"

_EXCLUSIONS = {
    Exclusion.OVERSIZED: ("its update was rejected as oversized", "see `bflnode reward explain`"),
    Exclusion.NO_COMMIT: ("its update did not arrive in time", "keep the node running and connected"),
    Exclusion.NO_REVEAL: ("it did not reveal its update in time", "keep the node running and connected"),
    Exclusion.COPY: ("its model equals another one", "check that training changes the model (`bflnode journal`)"),
    Exclusion.UNAVAILABLE: (
        "validators could not download its update, or found it invalid",
        "check the upload bandwidth, and run `bflnode doctor`",
    ),
}


@dataclass(frozen=True, slots=True)
class Rated:
    """A finding, and whether it is a problem or a warning. A verdict of screening has its `task`."""

    finding: Finding
    is_problem: bool = False
    task: Hash | None = None


def failure_finding(state: StateReader, failure: Failure, *, is_owner: bool) -> Rated:
    """Describe any duty's failure. Only the owner learns anything about the error."""
    task = None if failure.task is None else TASKS.get(state, failure.task)
    subject = duty_text(failure.duty) + (f" for {task_label(task)}" if task else "")
    times = "once" if failure.count == 1 else f"{failure.count} times in a row"
    cause, text = Cause.DUTY, f"{subject} failed {times}"
    if not failure.error_type:
        text = f"{subject} did not finish in time, {times}"
        remedy = "check this machine's load and bandwidth, or ask the requester for longer deadlines in [times]"
        if failure.duty == Train.__name__:
            cause, remedy = Cause.TRAINING_LATE, failure.remedy
    elif is_owner:
        text += f" ({failure.error_type}: {failure.error})"
        remedy = failure.remedy or "correct the cause in the error; the node's log has the details"
    else:
        remedy = OWNER_ONLY
    goes_on = "this clears when the duty succeeds or is no longer owed"
    return Rated(Finding(cause, "this node", text, remedy, goes_on), failure.is_persistent)


def account_findings(
    genesis: Genesis,
    state: StateReader,
    account: AccountId,
    *,
    has_credential: bool,
    refusals: Sequence[str],
    is_invited: bool = False,
) -> Iterator[Rated]:
    """A removed, unopened or tombstoned account.

    `refusals` are peers' reasons for not serving this node: a removed member may never get the block that removed it.
    `is_invited` means that the node joins with an invitation, so its chain may lack the block that admitted it.
    """
    if is_removed(state, account):
        yield Rated(Finding(Cause.REMOVED, "this node", advice(genesis, state, account)), is_problem=True)
    elif any(REMOVED in reason for reason in refusals):
        yield Rated(
            Finding(Cause.REMOVED, "this node", f"peers report that {REMOVED}; {HOW_TO_RETURN}"), is_problem=True
        )
    elif ACCOUNTS.get(state, account) is None:
        text = "this node's account is not open, so it cannot train or vote"
        remedy = "ask a member to run `bflnode decision draft --add-member`"
        if not genesis.has_admission_key:
            remedy = "ask a member for `bflnode invite NAME`, with --replace if you are a member and lost your home"
        is_refused = any(NOT_A_MEMBER in reason for reason in refusals)
        obstacle = admission_obstacle(genesis, state)
        if is_invited:
            remedy = "wait until the node has caught up with the block that admits it"
        if is_refused:
            text += ", and peers do not serve it"
        elif is_invited or not genesis.has_admission_key:
            pass  # credentials play no part
        elif obstacle is not None:
            text += f", and no credential can open it ({obstacle})"
        elif has_credential:
            remedy = "wait until a block includes its admission"
        else:
            remedy = f"get a credential (`bflnode keys admit`), or {remedy}"
        # Without a credential it may be meant to follow the chain only.
        is_problem = is_refused or (has_credential and obstacle is not None)
        yield Rated(Finding(Cause.NO_ACCOUNT, "the network's members", text, remedy), is_problem)
    elif validator_status(state, account) is ValidatorStatus.TOMBSTONED and stake_of(state, account).bonded:
        yield Rated(Finding(Cause.TOMBSTONED, "this node", advice(genesis, state, account)), is_problem=True)


def jail_findings(genesis: Genesis, state: StateReader, account: AccountId, obstacle: str) -> Iterator[Rated]:
    """Long absent validators, and jailed ones with stake. `obstacle` says why this node does not unjail itself."""
    parameters = genesis.parameters
    for member in current_attendance(state).members:
        is_absent = member.away_ms >= parameters.jail_ms and member.count >= parameters.missed_to_jail
        is_peer = member.account != account
        if is_absent and is_peer and validator_status(state, member.account) is ValidatorStatus.ACTIVE:
            name = member.account.hex()[:12]
            text = f"validator {name} is absent for {duration(member.away_ms)}, so the network tolerates fewer outages"
            remedy = "its operator has to start it, or the members replace it with `bflnode decision draft`"
            yield Rated(Finding(Cause.PEER_ABSENT, f"the operator of {name}", text, remedy))
    for key, stake in STAKES.scan(state):
        if stake.jailed_until_ms is None or stake.is_tombstoned or stake.bonded < genesis.parameters.minimum_stake:
            continue
        if key == account:
            text = f"this validator is jailed for downtime, at least until {moment(stake.jailed_until_ms)}"
            goes_on = "" if obstacle else "it unjails itself after that, once it is able to vote"
            finding = Finding(Cause.JAILED, "this node", text, obstacle or "keep the node running", goes_on)
            yield Rated(finding, is_problem=True)
        else:
            name = key.hex()[:12]
            text = f"validator {name} is jailed, so the network tolerates fewer outages"
            remedy = "its operator has to start it, or run `bflnode health` there"
            yield Rated(Finding(Cause.PEER_JAILED, f"the operator of {name}", text, remedy))


def task_findings(
    genesis: Genesis, state: StateReader, account: AccountId, *, started_ms: int, time_ms: int
) -> Iterator[Rated]:
    """Rounds that left this client out, and recently cancelled tasks that it requested, joined or was founded with."""
    for task in recent_tasks(state):
        for finding in screening_findings(state, task, account, since_ms=time_ms - REPORTED_MS):
            yield Rated(finding, task=task.id)
        yield from map(Rated, requester_findings(state, task, account))
        yield from _expulsion(state, task, account, time_ms)
        if task.status is TaskStatus.DONE and not task.is_cancelled:
            continue
        is_client = is_enrolled(state, task.id, account)
        if is_stranded(state, task):
            text, remedy = f"{task_label(task)}: {OUTDATED}", outdated_remedy(state, task)
            yield Rated(Finding(Cause.TASK_OUTDATED, "the task's requester", text, remedy))
        elif is_learning(task):
            if is_client:
                yield from _left_out(state, task, account, started_ms)
        elif task.status is TaskStatus.CANCELLED or task.is_cancelled:
            last = SETTLED.get(state, settled_key(task.id, task.round))
            ended_ms = task.header_ms if last is None else last.settled_header_ms
            is_concerned = is_client or task.requester == account or task.number < len(genesis.tasks)
            if is_concerned and time_ms < ended_ms + REPORTED_MS and not is_replaced(state, task):
                reason, remedy = cancellation_cause(state, task, last)
                if reason == _BY_REQUESTER and task.requester == account:
                    continue
                text = f"{task_label(task)} was cancelled {reason}"
                yield Rated(Finding(Cause.TASK_CANCELLED, "the task's requester", text, remedy))


def label_findings(
    warning: LabelWarning | None, task: Task, time_ms: int, store: DatasetStore | None = None
) -> Iterator[Rated]:
    """The confused classes of a running or recent task, for the owner only."""
    if warning is not None and warning.is_confirmed and (is_learning(task) or time_ms < warning.time_ms + REPORTED_MS):
        text = f"learning round {warning.round} of {task_label(task)}: {warning.text}"
        yield Rated(Finding(Cause.LABELS, "this node", text, remedy_text(warning.dataset, task.id, store)))


def dataset_label_findings(
    warnings: Iterable[tuple[LabelWarning, Task]], time_ms: int, store: DatasetStore | None = None
) -> Iterator[Rated]:
    """The latest of each dataset's `label_findings`, since one remedy ends them all."""
    by_dataset: dict[str, list[Finding]] = {}
    for warning, task in sorted(warnings, key=lambda pair: pair[0].time_ms):
        for rated in label_findings(warning, task, time_ms, store):
            by_dataset.setdefault(warning.dataset, []).append(rated.finding)
    for *earlier, latest in by_dataset.values():
        others = "1 other task" if len(earlier) == 1 else f"{len(earlier)} other tasks"
        note = f" (`bflnode data labels` also shows the findings of {others})" if earlier else ""
        yield Rated(replace(latest, text=latest.text + note))


def with_label_findings(
    found: Iterable[Rated],
    warnings: Sequence[tuple[LabelWarning, Task]],
    time_ms: int,
    store: DatasetStore | None = None,
) -> Iterator[Rated]:
    """`task_findings`, and then the owner's `dataset_label_findings`.

    A round's verdict on a dataset's labels gets the remedy of that dataset's warning, and replaces its forecast.
    """
    by_age = sorted(warnings, key=lambda pair: pair[0].time_ms)
    remedies = {
        warning.dataset: rated.finding.remedy
        for warning, task in by_age
        for rated in label_findings(warning, task, time_ms, store)
    }
    datasets, judged = {task.id: warning.dataset for warning, task in warnings}, set[Hash]()
    for rated in found:
        if isinstance(rated.finding, LabelVerdict) and rated.task is not None and rated.task in datasets:
            judged.add(rated.task)
            remedy = remedies.get(datasets[rated.task], rated.finding.remedy)
            yield replace(rated, finding=replace(rated.finding, remedy=remedy))
        else:
            yield rated
    known = (
        (warning if is_learning(task) and task.id not in judged else replace(warning, text=warning.finding), task)
        for warning, task in warnings
    )
    yield from dataset_label_findings(known, time_ms, store)


def missing_site_findings(
    state: StateReader, account: AccountId, present: Collection[AccountId], names: Mapping[str, str]
) -> Iterator[Rated]:
    """Sites that hold up a task which this node requested or takes part in.

    A site that is merely still training is not reported: it must have left the task, or not be among `present`.
    """
    for task in open_tasks(state):
        if not (task.requester == account or account in task.cohort or is_enrolled(state, task.id, account)):
            continue
        for site in awaited_sites(state, task):
            if not is_enrolled(state, task.id, site):
                why = "is in its pinned cohort but no longer registered"
                remedy = f"its operator has to start it, or rejoin with `bflnode task register {task.number}`"
            elif site not in present:
                why, remedy = "is not connected to this node", "its operator has to start it, or run `bflnode health`"
            else:
                continue
            name = named_account(account_text(site), names)
            text = f"{task_label(task)} waits for site {name}, which {why}"
            goes_on = "the task goes on if the site returns in time, and is cancelled otherwise" if task.cohort else ""
            yield Rated(Finding(Cause.SITE_MISSING, f"the operator of {name}", text, remedy, goes_on))


def _expulsion(state: StateReader, task: Task, account: AccountId, time_ms: int) -> Iterator[Rated]:
    """An expulsion from a task that is running, or has ended recently."""
    if is_learning(task):
        is_reported = not is_enrolled(state, task.id, account) and was_expelled(state, task, account)
    elif is_reported := has_expelled(state, task, account):
        last = SETTLED.get(state, settled_key(task.id, last_settled(state, task)))
        is_reported = last is not None and time_ms < last.settled_header_ms + REPORTED_MS
    if is_reported:
        remedy = f"see `bflnode reward explain --task {task.number}`, and run `bflnode doctor` before the next task"
        yield Rated(Finding(Cause.LEFT_OUT, "this node", expulsion_text(task), remedy))


def was_expelled(state: StateReader, task: Task, account: AccountId) -> bool:
    """Whether a client had to leave a task for broken commitments, or recently for a lost masked update."""
    participant = PARTICIPANTS.get(state, participant_key(task.id, account))
    if task.terms is None or participant is None or not participant.is_leaving:
        return False
    numbers = range(task.round - 1, 0, -1)[:SEARCHED_ROUNDS] if profile_of(task).needs_all_updates else ()
    rounds = filter(None, (SETTLED.get(state, settled_key(task.id, number)) for number in numbers))
    exclusions = (one.exclusion for settled in rounds for one in settled.clients if one.account == account)
    return has_broken_too_often(participant) or next(exclusions, None) is Exclusion.UNAVAILABLE


def _left_out(state: StateReader, task: Task, account: AccountId, started_ms: int) -> Iterator[Rated]:
    missed: list[tuple[SettledRound, Exclusion]] = []
    for number in range(task.round - 1, 0, -1)[:PERSISTENT_FAILURES]:
        settled = SETTLED.get(state, settled_key(task.id, number))
        own = next((one for one in settled.clients if one.account == account), None) if settled else None
        if settled is None or own is None or own.exclusion not in _EXCLUSIONS:
            break
        missed.append((settled, own.exclusion))
    if missed:
        reason, remedy = _EXCLUSIONS[missed[0][1]]
        text = f"learning round {task.round - 1} of {task_label(task)} left this node out, because {reason}"
        # A missing COMMIT is a problem only while the Train duty fails, and a restart may have removed any cause.
        current = sum(why is not Exclusion.NO_COMMIT and one.opened_header_ms > started_ms for one, why in missed)
        if missed[0][1] is not Exclusion.OVERSIZED or current == PERSISTENT_FAILURES:  # else `screened` says it
            yield Rated(Finding(Cause.LEFT_OUT, "this node", text, remedy), current == PERSISTENT_FAILURES)


def cancellation_cause(state: StateReader, task: Task, last: SettledRound | None) -> tuple[str, str]:
    """The reason and the remedy. The state does not store the reason, so it is inferred."""
    actions = (action for _, decision in DECISIONS.scan(state) for action in decision.actions)
    if any(action.kind is ActionKind.STOP_TASK and action.task == task.id for action in actions):
        return "by a decision", "see `bflnode decision list`"
    if has_lapsed(state, task):
        return f"and refunded; {OUTDATED}", outdated_remedy(state, task)
    if last is not None and last.aggregation is None:
        cause, remedy = void_round_cause(state, task, last)
        return f"after learning round {task.round} was void: {cause}", remedy
    if last is not None and (spoilt := spoilt_cause(last)):
        return f"because {spoilt[0]}", f"{spoilt[1]}; then publish the task again"
    if last is not None and last.aggregation is not None and last.aggregation.outcome is SumOutcome.SPOILT:
        return "because the sum of the clients' vectors was invalid", "check the clients' logs, and publish it again"
    remedy = "`bflnode task show` at a node says why it declines an open task; publish it again"
    if last is None and task.clients < task.fewest_clients:
        if task.is_extended and task.clock_ms >= task.registration_deadline_ms:
            return f"because {task.clients} of the {task.fewest_clients} required clients registered in time", remedy
        proposed_ms = min(task.specification.deadlines.registration_ms, MAX_PROPOSED_MS)
        if not task.is_extended and not task.clients and task.clock_ms >= task.opened_ms + proposed_ms:
            return "before any client registered, probably because too few validators accepted it", remedy
    if last is None and task.clients >= task.fewest_clients and (task.attempt or task.only_evaluates):
        return "by its requester, or because its last round had no result", "check the logs, and publish it again"
    reason = "by its requester or by a decision" if is_removed(state, task.requester) else _BY_REQUESTER
    return reason, "publish it again if it is still needed"
