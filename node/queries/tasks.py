"""What a chain says of its tasks: what was ordered, by whom, who has accepted it, who learns it and who could.

What belongs here: JSON of tasks and participants. Finding a task by its name is `chain_queries`'s.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, lru_cache, partial
from typing import cast

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.chain.task import MAX_ATTEMPTS, STOPPABLE, Participant, Task, TaskStatus
from bflnode.consensus.chain.terms import Election, screen_of
from bflnode.consensus.chain.transaction import ActionKind
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.types import AccountId, ChainId, Hash
from bflnode.consensus.economy.reputation import POINT, reputation_score, settled_rounds
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.economy.shapley_pay import net_round_pay
from bflnode.consensus.economy.shapley_phases import deadline_header_ms
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.publication import MAX_TASKS_OF_REQUESTER, can_open, is_accepted, publishing_price
from bflnode.consensus.rounds.registration import is_expelled
from bflnode.consensus.state.archive import is_archived, registrations
from bflnode.consensus.state.membership import (
    DECISIONS,
    STAKE_OFFERS,
    current_key,
    governance,
    is_removed,
    named_sites,
    voting_members,
)
from bflnode.consensus.state.tables import (
    ABSTENTIONS,
    PARTICIPANTS,
    SETTLED,
    TASKS,
    all_tasks,
    current_validators,
    settled_key,
)
from bflnode.consensus.state.task_tables import MAX_OPEN_TASKS, VALUATIONS
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.models.architectures import UnknownArchitecture, architecture
from bflnode.node.api import chain_types, learning_types
from bflnode.node.api.attendance_types import Attendance, SiteCounts, start_text
from bflnode.node.api.task_kinds import analysis_key, consequences, kind_keys
from bflnode.node.chain.outdated_tasks import is_stranded, outdated_reason
from bflnode.node.chain.participation import (
    awaited_sites,
    awaits_validation_key,
    registration_refusal,
    void_round_cause,
)
from bflnode.node.config.home import Home
from bflnode.node.findings.screening import spoilt_cause, task_warnings
from bflnode.node.journal import RoundEntry
from bflnode.node.membership.member_names import founders_of
from bflnode.node.privacy.disclosure.on_chain import held_by_result_proof, kept_on_chain
from bflnode.node.privacy.guarantee import epsilons_told, privacy_text
from bflnode.node.runtime.health.last_seen import load_sightings
from bflnode.node.support.clock import now_ms
from bflnode.node.support.formatting import moment, plain_tokens
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore

from .manifests import known_model, model_label, task_class_names
from .selection import best_text, selection_json
from .sum_tasks import screen_text, strategy_text
from .task_remarks import earlier_remarks, task_remarks

RECIPE_APPROVAL = (
    "pay by contribution needs validators with more than two thirds of the stake, and a computing centre if the task "
    "names any, to approve the recipe with `bflnode recipe add FOLDER --validate`"
)

PROTOTYPE_APPROVAL = (
    "prototypes need validators with more than two thirds of the stake to approve the recipe with "
    "`bflnode recipe add FOLDER --validate`"
)

ARRIVAL_MS = 90_000
"""How long tasks expect a new member after its admission or last sighting. Stored sightings lag by a minute."""


def rounds_ended(state: StateReader, task: Task) -> int:
    """Learning rounds that were settled: a task's `round` is the one that runs or comes next, or its last when done."""
    if task.terms is not None:
        return settled_rounds(state, task)
    return task.round if task.status is TaskStatus.DONE else task.round - 1


def task_line(task: Task, blobs: BlobStore | None = None) -> learning_types.TaskLine:
    """A task in a list."""
    specification, profile = task.specification, profile_of(task)
    line: learning_types.TaskLine = {
        "id": task.id.hex(),
        "number": task.number,
        "name": specification.name,
        "status": task.status.name.lower(),
        "architecture": specification.architecture,
        "model_label": model_label(task, known_model(blobs, task)),
        "rule": strategy_text(task),
        "method": profile.method,
        **kind_keys(task.terms),
        **consequences(profile),  # type: ignore[typeddict-item]  # mypy asks for the optional `best_label` here
        "clients": task.clients,
        "round": task.round - task.has_trained,
        "rounds": specification.rounds,
        "attempt": task.attempt,
        "reward": specification.reward,
        "client_reward": net_round_pay(specification, task.terms, task.clients),
        "escrow": task.escrow,
        "requester": account_text(task.requester),
        "pay": None if task.terms is None else task.terms.pay.name.lower(),
        "obstacle": "",
        "is_cancelled": task.is_cancelled,
    }
    if task.status in STOPPABLE and is_outdated(task):
        line["is_outdated"] = True
    if best := best_text(task):
        line["best_label"] = best
    return line


def task_json(state: StateReader, task: Task, blobs: BlobStore | None = None) -> learning_types.TaskDetails:
    """A task with its specification and participants; of a published one also its terms, and who has accepted it.

    A participant's `epsilon` is what its models have told so far; None where training is ordinary. `closes_ms` is when
    a task that waits for validators or participants gives up, in header time.
    """
    participants = [entry for _, entry in PARTICIPANTS.scan(state, task.id)]
    told = epsilons_told(state, task)
    is_waiting = task.status in (TaskStatus.PROPOSED, TaskStatus.REGISTRATION)
    last = replace(task, is_extended=True) if task.approval_ms else task  # the first deadline only extends the wait
    valuation = VALUATIONS.get(state, task.id)
    warnings = task_warnings(state, task)
    found: learning_types.TaskDetails = {
        **task_line(task, blobs),  # type: ignore[typeddict-item]  # mypy asks for the optional `selection` here
        "specification": record_to_json(task.specification),
        "participants": [_participant_json(state, task, entry, told.get(entry.account)) for entry in participants],
        "terms": None if task.terms is None else record_to_json(task.terms),
        "acceptance": None if task.terms is None else _acceptance(state, task),
        "closes_ms": task.header_ms + last.registration_deadline_ms - task.clock_ms if is_waiting else None,
        "colluders": profile_of(task).colluders,
        "cohort": [account_text(account) for account in task.cohort],
        "is_converged": task.is_converged,
        "remarks": task_remarks(state, task, warnings),
        "earlier_remarks": earlier_remarks(state, task, warnings),
        "findings": [one.to_json() for one in warnings],
        "screen_text": screen_text(task.specification, task.terms),
        "screen": screen_of(task.specification, task.terms).name.lower(),
        "reserved": task.reserved,
        "valuing": None if valuation is None else valuation.stage.name.lower(),
        "privacy": privacy_text(task.terms, task.specification.clients_max, expected=task.specification.clients_start),
        "on_chain": kept_on_chain(task),
        "in_proof": held_by_result_proof(task),
        "status_reason": status_reason(state, task),
        "class_names": task_class_names(task, known_model(blobs, task)),
        "waiting_for": [account_text(account) for account in awaited_sites(state, task)],
    }
    if selection := selection_json(state, task):
        found["selection"] = selection
    return found


def queue_role(task: Task | None) -> str:
    """The effect of a task's packing queue, as a key of `chain_types.QUEUE_ROLES`."""
    if task is None:
        return "no_task"
    if task.uses_chain_queue:
        return "proposes"
    if task.terms is not None and task.terms.election is not Election.CACC:
        return "unused"
    if task.status in (TaskStatus.VALUING, TaskStatus.DONE, TaskStatus.CANCELLED):
        return "ended"
    return "alternates" if task.alternates_proposers else "elects"


def status_reason(state: StateReader, task: Task) -> str:
    """Why a task is not trained, waits for validators or a key, has expired, or has failed in a round; else empty."""
    if reason := outdated_reason(state, task):
        return reason
    last = SETTLED.get(state, settled_key(task.id, task.round)) if task.status is TaskStatus.CANCELLED else None
    if last is not None and last.aggregation is None and task.attempt + 1 == MAX_ATTEMPTS:
        cause, remedy = void_round_cause(state, task, last)
        return f"every attempt at learning round {task.round} was void, because {cause}; {remedy}"
    if last is not None and (spoilt := spoilt_cause(last)):
        return f"learning round {task.round} was spoilt, because {spoilt[0]}; {spoilt[1]}"
    if task.terms is None:
        return ""
    if awaits_validation_key(state, task):
        return (
            "the requester's node has yet to publish the key of the validation set; without the key by "
            f"{moment(deadline_header_ms(state, task.id))}, the clients are paid equally"
        )
    profile = profile_of(task)
    needs_approval = profile.valuation_needs_approval or profile.aggregation_needs_approval
    approval = RECIPE_APPROVAL if profile.valuation_needs_approval else PROTOTYPE_APPROVAL
    if task.status is TaskStatus.PROPOSED:
        return approval if needs_approval else ""
    if not _has_expired_unaccepted(state, task):
        return ""
    refund = f"the escrow of {plain_tokens(task.specification.rounds * task.specification.reward)} tokens was refunded"
    if needs_approval:
        lacking = (
            "no computing centre" if is_accepted(current_validators(state), task.accepted) else "too few validators"
        )
        return f"{lacking} approved the recipe in time, and {refund}; {approval}"
    return f"too few validators accepted the task in time, and {refund}"


def _has_expired_unaccepted(state: StateReader, task: Task) -> bool:
    """The state stores no cause of a cancellation. An accepted task is extended once before it expires."""
    return (
        task.status is TaskStatus.CANCELLED
        and not task.is_extended
        and task.clock_ms >= replace(task, status=TaskStatus.PROPOSED).registration_deadline_ms
        and not can_open(current_validators(state), task, task.accepted)
        and not any(PARTICIPANTS.scan(state, task.id))
    )


def participation(task: Task, entry: Participant) -> chain_types.Participation:
    """What an account does in a task."""
    return {
        "task": task.id.hex(),
        "name": task.specification.name,
        "task_number": task.number,
        "samples": entry.samples,
        "histogram": list(entry.histogram),
        "base": entry.base.hex(),
        "reputation": entry.reputation,
        "misses": entry.misses,
        "is_leaving": entry.is_leaving,
        **analysis_key(task.terms),
        "publishes_count": profile_of(task).publishes_count,
    }


def _latest_of_task(newest_first: Iterable[RoundEntry]) -> RoundEntry | None:
    """The newest entry, unless it still lacks the metrics that a round of Newton's method gets once it is settled."""
    newest: RoundEntry | None = None
    compared: RoundEntry | None = None
    for entry in newest_first:
        newest = newest or entry
        compared = compared if entry.comparison is None else entry
        if entry.metrics:
            break
    return compared or newest


def latest_entry(
    state: StateReader, tasks: Iterable[Sequence[RoundEntry]], is_complete: Callable[[RoundEntry], bool]
) -> RoundEntry | None:
    """The complete entry that this node measured last, given each task's entries in order. Tasks take turns."""
    latest = (_latest_of_task(filter(is_complete, reversed(entries))) for entries in tasks)
    last = {Hash(bytes.fromhex(entry.task)): entry for entry in latest if entry is not None}

    def settled_ms(task: Task) -> tuple[float, int]:
        if is_archived(state, task.id):  # it ended before all that are not
            return 0, task.number
        settled = SETTLED.get(state, settled_key(task.id, last[task.id].number))
        return math.inf if settled is None else settled.settled_header_ms, 0

    known = [found for task in last if (found := TASKS.get(state, task)) and profile_of(found).has_model]
    return last[max(known, key=settled_ms).id] if known else None


def settled_height(state: StateReader, entry: RoundEntry) -> int | None:
    """The block that ended a journal entry's learning round; None if there is none yet."""
    settled = SETTLED.get(state, settled_key(Hash(bytes.fromhex(entry.task)), entry.number))
    return None if settled is None else settled.height


def publishing(
    state: StateReader, account: AccountId, architecture_id: str, names: Sequence[str], sites: int = 0
) -> learning_types.Publishing:
    """What whoever publishes a task has to know: its price, whether there is room, and who could take part.

    Whoever has registered such data before could: of the same shape, and of the same classes as far as these are known.
    Removed members are left out, and a replaced key is listed as its heir.
    """
    tasks = [task for task in open_tasks(state) if task.terms is not None]
    own = sum(task.requester == account for task in tasks)
    alike = [
        task
        for task in all_tasks(state)
        if profile_of(task).publishes_count and _is_alike(task, architecture_id, names)
    ]
    entries = (entry for task in alike for entry in registrations(state, task.id))
    registered = {current_key(state, entry.account): entry.samples for entry in entries}
    samples = {key: count for key, count in registered.items() if not is_removed(state, key)}
    return {
        "price": publishing_price(state),
        "places": max(0, min(MAX_OPEN_TASKS - len(tasks), MAX_TASKS_OF_REQUESTER - own)),
        "validators": len(current_validators(state)),
        "sites": sites,
        "candidates": [{"account": account_text(key), "samples": count} for key, count in sorted(samples.items())],
    }


@dataclass(frozen=True, slots=True)
class Roster:
    """A network's members.

    Attributes:
        declared_rows: the founders' dataset sizes for the founding task.
        overdue: the admitted sites whose nodes have not arrived, and are not online.
    """

    state: StateReader
    genesis: Genesis
    declared_rows: Mapping[AccountId, int]
    overdue: frozenset[AccountId] = frozenset()

    @classmethod
    def of(cls, state: StateReader, genesis: Genesis, home: Home | None) -> "Roster":
        """With the founders' statements from a home's genesis file."""
        if home is None:
            return cls(state, genesis, {})
        declared_rows = _declared_rows(home, genesis.chain_id) if genesis.tasks else {}
        return cls(state, genesis, declared_rows, _overdue_sites(state, home))

    def members(self) -> set[AccountId]:
        """The voting members; on a chain that votes by stake, the validators. Those about to arrive count too."""
        arriving = {AccountId(key) for key, _ in STAKE_OFFERS.scan(self.state)} - self.overdue
        return arriving.union(voting_members(self.state) or current_validators(self.state).accounts)

    def sites(self) -> set[AccountId]:
        """The members, except founders that declared no data and have registered none since."""
        without_data = {current_key(self.state, account) for account, rows in self.declared_rows.items() if not rows}
        for task in all_tasks(self.state) if without_data else ():
            without_data -= {current_key(self.state, one.account) for one in registrations(self.state, task.id)}
        return self.members() - without_data

    def counts(self) -> SiteCounts:
        """Earlier tasks never lower `sites`. They raise it where sites without a vote take part, such as guests."""
        seen = expected_sites(self.state, self.genesis, self.declared_rows)
        sites = max(len(self.sites()), seen)
        has_history = any(map(_has_ended_a_round, all_tasks(self.state)))
        return {"members": len(self.members()), "sites": sites, "active_sites": seen if has_history else sites}

    def attendance(self, task: Task) -> Attendance:
        """A task's missing members: before its start the awaited sites, and after a round the absent ones."""
        found: Attendance = {"start": "", "awaited": [], "declined": [], "absent": [], "unaccepted": []}
        entries = [(current_key(self.state, one.account), one) for one in registrations(self.state, task.id)]
        sites = self.sites()
        if named := named_sites(self.state, task.terms):
            found["named"] = sorted(map(account_text, named))
            found["left_out"] = sorted(map(account_text, self.members() - {*named} - self._added_after(task)))
            sites = {account for account in named if not is_removed(self.state, account)}
        if _has_ended_a_round(task):
            contributors = {account for account, entry in entries if entry.included}
            registered = {account for account, _ in entries}
            contributors = contributors or registered  # an evaluation counts no rounds
            expected = sites - self._added_after(task)
            found["absent"] = sorted(map(account_text, expected - contributors))
            unaccepted = (expected & registered) - contributors
            late = self._without_round(task, unaccepted & {account for account, one in entries if not one.is_leaving})
            found["unaccepted"] = sorted(map(account_text, unaccepted - late))
            if late and task.status in STOPPABLE:
                found["joining"] = sorted(map(account_text, late))
        elif task.status in (TaskStatus.PROPOSED, TaskStatus.REGISTRATION) and not is_stranded(self.state, task):
            missing = sites - {account for account, entry in entries if not entry.is_leaving}
            abstained = {current_key(self.state, one.account) for _, one in ABSTENTIONS.scan(self.state, task.id)}
            found["declined"] = sorted(map(account_text, missing & abstained))
            missing -= abstained
            eligible = (account for account in missing if not registration_refusal(self.state, task, account))
            found["awaited"] = sorted(map(account_text, eligible))
            members, wait_ms = len(self.members()), task.specification.deadlines.registration_ms
            found["start"] = start_text(task.awaited_clients, task.fewest_clients, members, wait_ms, task.clients)
            if named and task.fewest_clients > len(sites):
                found["start"] += " Too few of its sites are still members: its requester must cancel it."
            elif task.fewest_clients > members and governance(self.state).removed:
                found["start"] += " Unless more sites join, its requester must cancel it and publish it for fewer."
        return found

    def _without_round(self, task: Task, registered: set[AccountId]) -> set[AccountId]:
        """Those of the accounts that registered too late for the task's last settled round."""
        last = SETTLED.get(self.state, settled_key(task.id, last_settled(self.state, task))) if registered else None
        return set() if last is None else registered - {current_key(self.state, one.account) for one in last.clients}

    def _added_after(self, task: Task) -> set[AccountId]:
        """The members that joined the network too late for a task that has ended."""
        if task.status in STOPPABLE:
            return set()
        later = (record for _, record in DECISIONS.scan(self.state) if record.time_ms > task.header_ms)
        actions = (action for record in later for action in record.actions)
        return {current_key(self.state, one.account) for one in actions if one.kind is ActionKind.ADD_MEMBER}


def _overdue_sites(state: StateReader, home: Home) -> frozenset[AccountId]:
    awaited = {AccountId(key) for key, _ in STAKE_OFFERS.scan(state)}
    if not awaited:
        return frozenset()
    since_ms = now_ms() - ARRIVAL_MS
    for _, record in DECISIONS.scan(state):
        if record.time_ms >= since_ms:
            awaited -= {key for action in record.actions for key in (action.account, action.heir)}
    seen = {account for account, sighting in load_sightings(home).items() if sighting.time_ms >= since_ms}
    return frozenset(account for account in awaited if account_text(account) not in seen)


def _has_ended_a_round(task: Task) -> bool:
    return task.round > 1 or task.status in (TaskStatus.VALUING, TaskStatus.DONE)


@lru_cache(maxsize=1)
def _declared_rows(home: Home, _chain: ChainId) -> Mapping[AccountId, int]:
    """Cached, because waiting commands ask for their task twice a second."""
    return {member.account: member.rows for member in founders_of(home)}


def expected_sites(state: StateReader, genesis: Genesis, declared_rows: Mapping[AccountId, int]) -> int:
    """An estimate of the number of members with data. It reads no archive.

    This is the size of the largest task without removed members, or before any registration the number of members.
    Validators can raise it, unless they have never registered and either founded the network without data or let a
    task pass. `declared_rows` has the founders' dataset sizes for the founding task.
    """
    tasks = all_tasks(state)
    current, is_gone = cache(partial(current_key, state)), cache(partial(is_removed, state))
    largest, registered = 0, set[AccountId]()
    for task in tasks:
        entries = registrations(state, task.id)
        registered.update(current(entry.account) for entry in entries)
        largest = max(largest, sum(not entry.is_leaving and not is_gone(current(entry.account)) for entry in entries))
    idle = {account for account in _members_at_last_task(state, genesis, tasks) if account not in declared_rows}
    idle |= {account for account, rows in declared_rows.items() if not rows}
    without_data = set(map(current, idle)) - registered
    validators = set(current_validators(state).accounts) - without_data
    members = set(voting_members(state) or ()) - without_data
    return max(len(validators), largest or len(members))


def _members_at_last_task(state: StateReader, genesis: Genesis, tasks: Sequence[Task]) -> list[AccountId]:
    """The genesis validators and added members that could have joined a task which has run."""
    times_ms = [
        task.header_ms
        for task in tasks
        if (task.round > 1 or task.status is TaskStatus.DONE) and not named_sites(state, task.terms)
    ]
    if not times_ms:
        return []
    last_ms = max(times_ms)
    actions = (action for _, record in DECISIONS.scan(state) if record.time_ms < last_ms for action in record.actions)
    added = [action.account for action in actions if action.kind is ActionKind.ADD_MEMBER]
    return [*(validator.account for validator in genesis.validators), *added]


def _acceptance(state: StateReader, task: Task) -> learning_types.Acceptance:
    """Who has accepted a published task, and while it is proposed for whom it waits, with the stake of each."""
    validators = current_validators(state)
    awaited = [entry for entry in validators.validators if entry.account not in task.accepted]
    return {
        "accepted": [account_text(account) for account in task.accepted],
        "awaited": [
            {"account": account_text(entry.account), "stake": entry.stake}
            for entry in awaited
            if task.status is TaskStatus.PROPOSED
        ],
        "stake": validators.weight_of(task.accepted),
        "total_stake": validators.total,
    }


def _participant_json(
    state: StateReader, task: Task, entry: Participant, epsilon: float | None
) -> learning_types.TaskParticipant:
    """A participant; `standing` is what its requester's earlier tasks have shown, in points."""
    points = None if task.terms is None else reputation_score(state, task.requester, entry.account) / POINT
    added = {"standing": points, "epsilon": epsilon, "is_expelled": task.terms is not None and is_expelled(entry)}
    return cast(learning_types.TaskParticipant, {**record_to_json(entry), **added})


def expelled_accounts(state: StateReader, task: Task) -> list[str]:
    """The sites that cannot register for a task again."""
    entries = () if task.terms is None else PARTICIPANTS.scan(state, task.id)
    return [account_text(entry.account) for _, entry in entries if is_expelled(entry)]


def _is_alike(task: Task, architecture_id: str, names: Sequence[str]) -> bool:
    """Whether a task is learnt from data as another one is."""
    if not profile_of(task).defines_inputs:
        return task.specification.architecture == architecture_id
    try:
        one, other = architecture(task.specification.architecture), architecture(architecture_id)
    except UnknownArchitecture:
        return False
    known = () if task.terms is None else task.terms.class_names
    has_other_classes = bool(known and names) and tuple(names) != known
    return (one.input_shape, one.classes) == (other.input_shape, other.classes) and not has_other_classes
