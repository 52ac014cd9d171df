"""The chain facts and node settings that privacy decisions depend on, as an immutable snapshot.

The node reads the snapshot from its state and commands fetch it over RPC, so both decide with the same code.
"""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from threading import Lock
from typing import Annotated, Any, Self

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.past import past_tasks_of
from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.sum_terms import FIRST_VERSION, SumTerms
from bflnode.consensus.chain.task import (
    MISSES_BEFORE_LEAVING,
    LearningRound,
    Participant,
    SettledRound,
    Task,
    TaskStatus,
)
from bflnode.consensus.chain.terms import NO_BLOB, Terms, is_analysis, is_masked, sums_of
from bflnode.consensus.codec.record_json import parse_record, record_to_json
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import MAX_CLIENTS, AccountId, AtMost, Hash, Unsigned
from bflnode.consensus.state.archive import SUMMARIES, TaskSummary, registrations
from bflnode.consensus.state.membership import current_key, governance, lineage
from bflnode.consensus.state.tables import (
    ABSTENTIONS,
    MODELS,
    PARTICIPANTS,
    SETTLED,
    current_rules,
    participant_key,
    round_of,
    settled_key,
)
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.manifest import is_recipe
from bflnode.fl.dp.accounting import TaskCost
from bflnode.node.api import chain_types
from bflnode.node.chain.former_keys import former_keys
from bflnode.node.chain.participation import registration_refusal
from bflnode.node.chain.task_history import TaskHistory
from bflnode.node.config.settings import Configuration, Tasks
from bflnode.node.task_profile import TaskProfile, profile_of

from .guarantee import cost_of, epsilon_asked, has_exact_sums, rounds_in, rounds_share, summed_cohort
from .summaries import as_bitmap, releases_of, summed_with

NO_TASK = Hash(bytes(32))
"""Stands for the id of a founding task before there is a genesis."""

NO_REQUESTER = AccountId(bytes(32))

OPEN = (TaskStatus.PROPOSED, TaskStatus.REGISTRATION, TaskStatus.RUNNING)


@dataclass(frozen=True, slots=True)
class TaskView(Record):
    """A task, and this account's part in it."""

    id: Hash
    specification: TaskSpecification
    terms: Terms | None
    requester: AccountId = NO_REQUESTER
    is_founding: bool = False
    """Whether the task is in the genesis."""
    is_open: bool = True
    round: Unsigned = 1
    clients: Unsigned = 0
    participant: Participant | None = None
    revealed: Annotated[tuple[Unsigned, ...], AtMost(1_000_000)] = ()
    """Rounds of a private task in which this account has, or may have, revealed a model."""
    members: Annotated[tuple[AccountId, ...], AtMost(MAX_CLIENTS)] = ()
    """The present participants of an open masked task; without masks and noise, those that may have sent an update."""
    cohort: Annotated[tuple[AccountId, ...], AtMost(1_000_000)] = ()
    """The accounts of all masked sums that contain, or may contain, an update of this account."""
    refusal: Annotated[str, AtMost(500)] = ""
    """Why consensus would refuse this account's registration for the open task; empty if it would not."""
    pinned: Annotated[tuple[AccountId, ...], AtMost(MAX_CLIENTS)] = ()
    """The present keys of the pinned cohort, also if this account is not in it."""
    takes_abstentions: bool = False
    """Whether the chain lets a site consent to being left out of the open task."""
    abstained: Annotated[tuple[AccountId, ...], AtMost(1_000_000)] = ()
    """The accounts that have given that consent, with the keys that they replaced."""
    status: TaskStatus | None = None
    """None for a task that is not on this chain."""
    repeats: bool = False
    """As in `Task`."""

    @property
    def key(self) -> str:
        """The id as the ledger has it."""
        return self.id.hex()

    @property
    def profile(self) -> TaskProfile:
        """The consequences of the task's kind. Only the gate's own checks use the explicit predicates below."""
        return profile_of(self)

    @property
    def is_private(self) -> bool:
        """Whether the task trains with differential privacy."""
        return epsilon_asked(self.terms) > 0

    @property
    def sums(self) -> SumTerms | None:
        """How the task sums vectors; None if its clients send models."""
        return sums_of(self.terms)

    @property
    def is_masked(self) -> bool:
        """Whether the task uses secure aggregation."""
        return is_masked(self.terms)

    @property
    def has_plain_updates(self) -> bool:
        """Whether members see a site's updates without noise or masks."""
        return not self.is_private and not self.is_masked

    @property
    def is_analysis(self) -> bool:
        """Whether the task computes exact statistics. An analysis with an epsilon is a private task like any other."""
        return is_analysis(self.terms) and not self.is_private

    @property
    def has_plan(self) -> bool:
        """Whether a plan file defines the task's analyses."""
        return self.sums is not None and self.sums.plan != NO_BLOB

    @property
    def is_unstaged(self) -> bool:
        """Whether an exact analysis lacks the staged release: on an older edition, or by its requester's choice."""
        return self.is_analysis and self.sums is not None and self.sums.version == FIRST_VERSION

    @property
    def has_exact_sums(self) -> bool:
        """Whether the task is an analysis or uses Newton's method, without noise."""
        return has_exact_sums(self.terms)

    @property
    def needs_registered_data(self) -> bool:
        """Whether the gate lets a participant go on only with the very data that its registration commits to."""
        return self.has_exact_sums or (self.is_masked and not self.is_private)

    @property
    def has_recipe(self) -> bool:
        """Whether the task trains with code that the owner has to install."""
        return is_recipe(self.specification.architecture)

    @property
    def takes_part(self) -> bool:
        """Whether this account is registered and has not left."""
        return self.participant is not None and not self.participant.is_leaving

    def share(self, numbers: Collection[int]) -> float:
        """The part of the models' privacy loss that these rounds take."""
        return rounds_share(self.terms, self.specification.rounds, numbers)

    def cost(self, count: int) -> TaskCost:
        """The privacy loss of the whole task at a site with this published count."""
        return cost_of(self.terms, count)


@dataclass(frozen=True, slots=True)
class TaskIndex:
    """A snapshot's tasks by state and id, so that the work of a round need not look at ended ones.

    Attributes:
        tasks: the tuple that it describes.
        open: those that have not ended, oldest first.
        ended: the ended ones are the first `ended_count`. Later snapshots append to the same list.
        positions: in `ended`, by hexadecimal id.
    """

    tasks: tuple[TaskView, ...]
    open: tuple[TaskView, ...]
    ended: Sequence[TaskView]
    ended_count: int
    positions: Mapping[str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class GateContext:
    """An immutable snapshot of the tasks and node settings on which the privacy gate decides.

    Attributes:
        tasks: all tasks of the chain, oldest first.
        limit: `training.epsilon`; 0 for no limit.
        delta: `training.delta`; 0 for the delta of the chain's first edition.
        began_with_fixed_delta: whether the genesis has edition 4 or later.
        has_fixed_delta: whether the chain has such an edition now.
        is_automatic: `tasks.automatic`.
        is_client: `training.enabled`.
        index: from `ContextReader`; read it by `task_index`.
        model_origins: by task id, where the model that an open task scores comes from; only for the owner's screens.
        split_sources: by id of an open task, its `sources_with_other_split`; only for the owner's screens.
        former_keys: of removed members that had this account's name; only for the node, so not in the JSON.
        series_requesters: with `tasks.repetitions`, the keyless requesters of repeating tasks; not in the JSON.
        automatic_requesters: `tasks.requesters`; empty for any account, and not in the JSON.
    """

    tasks: tuple[TaskView, ...] = ()
    limit: float = 0.0
    delta: float = 0.0
    began_with_fixed_delta: bool = True
    has_fixed_delta: bool = True
    is_automatic: bool = True
    is_client: bool = True
    index: TaskIndex | None = field(default=None, compare=False, repr=False)
    model_origins: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    split_sources: Mapping[str, Sequence[TaskView]] = field(default_factory=dict, compare=False, repr=False)
    former_keys: tuple[AccountId, ...] = field(default=(), compare=False)
    series_requesters: tuple[AccountId, ...] = field(default=(), compare=False)
    automatic_requesters: tuple[str, ...] = field(default=(), compare=False)

    def task_index(self) -> TaskIndex | None:
        """The index; None if there is none, or if this is a copy with other tasks."""
        return self.index if self.index is not None and self.index.tasks is self.tasks else None

    @property
    def open_tasks(self) -> tuple[TaskView, ...]:
        """The tasks that may still train, oldest first."""
        index = self.task_index()
        return tuple(task for task in (self.tasks if index is None else index.open) if task.is_open)

    def task(self, key: str) -> TaskView | None:
        """The task with this hexadecimal id."""
        index = self.task_index()
        if index is not None and (position := index.positions.get(key, index.ended_count)) < index.ended_count:
            return index.ended[position]
        return next((task for task in (self.tasks if index is None else index.open) if task.key == key), None)

    def to_json(self) -> chain_types.PrivacyContext:
        """The snapshot for RPC."""
        return {
            "tasks": [record_to_json(task) for task in self.tasks],
            "limit": self.limit,
            "delta": self.delta,
            "began_with_fixed_delta": self.began_with_fixed_delta,
            "has_fixed_delta": self.has_fixed_delta,
            "is_automatic": self.is_automatic,
            "is_client": self.is_client,
        }

    @classmethod
    def from_json(cls, answer: chain_types.PrivacyContext) -> Self:
        """The inverse of `to_json`."""
        tasks = tuple(parse_record(TaskView, json.dumps(task), "task") for task in answer["tasks"])
        fields: dict[str, Any] = {**answer, "tasks": tasks}
        return cls(**fields)


class ContextReader:
    """Takes snapshots for one account, which inherits the history of the keys that it replaced.

    It also inherits that of removed members of its name. `founders` has the names that no decision gave.
    It reads each settled round and each ended task only once, until a decision may have replaced a key.
    """

    def __init__(self, genesis: Genesis, account: AccountId, founders: Mapping[str, AccountId] | None = None) -> None:
        self._genesis = genesis
        self._account = account
        self._founders = founders or {}
        self._former_keys: tuple[AccountId, ...] = ()
        self._keys: tuple[AccountId, ...] = (account,)
        self._settled: dict[Hash, list[bool]] = {}
        self._cohorts: dict[Hash, set[AccountId]] = {}
        self._reading = Lock()
        self._decisions: int | None = None
        self._history = TaskHistory[TaskView]()
        self._past: tuple[TaskView, ...] = ()
        self._positions: dict[str, int] = {}

    def read(
        self, state: StateReader, settings: Configuration | None = None, tasks: Tasks | None = None
    ) -> GateContext:
        """The snapshot after the last block; without settings there is no limit. `tasks` replaces `settings.tasks`."""
        tasks = tasks or (Tasks() if settings is None else settings.tasks)
        with self._reading:
            index = self._index(state)
        return GateContext(
            tasks=index.tasks,
            index=index,
            former_keys=self._former_keys,
            limit=0.0 if settings is None else settings.training.epsilon,
            delta=0.0 if settings is None else settings.training.delta,
            began_with_fixed_delta=rules_of(self._genesis.first_edition).has_fixed_delta,
            has_fixed_delta=current_rules(state).has_fixed_delta,
            is_automatic=tasks.automatic,
            is_client=settings is None or settings.training.enabled,
            series_requesters=tuple(one.requester for one in self._genesis.tasks if one.repeats and tasks.repetitions),
            automatic_requesters=tasks.requesters,
        )

    def _index(self, state: StateReader) -> TaskIndex:
        decisions = governance(state).decisions
        if decisions != self._decisions:
            self._former_keys = former_keys(state, self._account, self._founders)
        keys = (*lineage(state, self._account), *self._former_keys)
        if (keys, decisions) != (self._keys, self._decisions):
            if keys != self._keys:
                self._keys, self._settled, self._cohorts = keys, {}, {}
            self._past = tuple(self._past_views(state))
            self._decisions, self._history, self._positions = decisions, TaskHistory(), {}
            self._history.ended.extend(self._past)
        history = self._history
        history.update(state, partial(self._view, state))
        for position in range(len(self._positions), len(history.ended)):
            self._positions[history.ended[position].key] = position
        tasks = (*self._past, *history.values.values())
        return TaskIndex(tasks, tuple(history.open.values()), history.ended, len(history.ended), self._positions)

    def _past_views(self, state: StateReader) -> Iterator[TaskView]:
        """The tasks of the chains that this one continues."""
        for task in past_tasks_of(self._genesis, self._keys):
            pinned = tuple(current_key(state, account) for account in task.cohort)
            view = TaskView(task.id, task.specification, task.terms, task.requester, is_open=False, pinned=pinned)
            if own := next((client for client in task.clients if client.account in self._keys), None):
                record = Participant(own.account, own.samples, (), own.data_commitment, NO_BLOB, 0, True, 0)
                rounds = rounds_in(own.revealed)
                view = replace(view, participant=record, revealed=rounds, cohort=task.cohort if own.is_summed else ())
            yield view

    def _view(self, state: StateReader, task: Task) -> TaskView:
        records = (PARTICIPANTS.get(state, participant_key(task.id, key)) for key in self._keys)
        own = list(filter(None, records))
        participant = replace(own[0], included=sum(one.included for one in own)) if own else None
        if participant is not None and participant.account in self._former_keys:
            # Like a site that was dropped for misses, it did not choose to leave, and an approval lets it return.
            participant = replace(participant, is_leaving=True, misses=MISSES_BEFORE_LEAVING)
        view = TaskView(
            id=task.id,
            specification=task.specification,
            terms=task.terms,
            requester=task.requester,
            is_founding=task.number < len(self._genesis.tasks),
            is_open=task.status in OPEN,
            status=task.status,
            repeats=task.repeats,
            round=task.round,
            clients=task.clients,
            participant=participant,
            refusal=registration_refusal(state, task, self._account),
            pinned=tuple(current_key(state, account) for account in task.cohort),
        )
        if view.has_plain_updates:
            senders = (one for one in registrations(state, task.id) if one.included or not one.is_leaving)
            view = replace(view, members=tuple(current_key(state, one.account) for one in senders))
        if (summary := SUMMARIES.get(state, task.id)) is not None:
            return self._archived_view(view, task, summary)
        if view.is_masked:
            return self._masked_view(state, view)
        return replace(view, revealed=self._revealed(state, task)) if participant and view.is_private else view

    def _archived_view(self, view: TaskView, task: Task, summary: TaskSummary) -> TaskView:
        """This needs no archive, so a home that is restored after state sync recovers its budget and pins at once."""
        if (own := releases_of(task, summary, self._keys)) is None:
            return view
        client = own.client
        record = Participant(
            client.account, client.samples, (), client.data_commitment, NO_BLOB, 0, client.is_leaving, 0
        )
        return replace(
            view,
            participant=replace(record, included=sum(one.included for one in summary.clients_among(self._keys))),
            revealed=rounds_in(as_bitmap(own.rounds)),
            cohort=summed_with(summary, own.summed) if own.summed else (),
        )

    def _masked_view(self, state: StateReader, view: TaskView) -> TaskView:
        """A failed masked attempt releases nothing, so the last attempt of each round tells everything."""
        if view.is_open:
            participants = PARTICIPANTS.scan(state, view.id)
            abstained = (key for _, one in ABSTENTIONS.scan(state, view.id) for key in lineage(state, one.account))
            view = replace(
                view,
                members=tuple(one.account for _, one in participants if not one.is_leaving),
                takes_abstentions=current_rules(state).has_abstentions,
                abstained=tuple(abstained),
            )
        if view.participant is None:
            return view
        flags, accounts = self._settled.setdefault(view.id, []), self._cohorts.setdefault(view.id, set())

        def is_summed(learning: LearningRound | SettledRound) -> bool:
            cohort = summed_cohort(learning) if self._has_revealed(learning) else ()
            accounts.update(cohort)
            return bool(cohort)

        while (settled := SETTLED.get(state, settled_key(view.id, len(flags) + 1))) is not None:
            flags.append(is_summed(settled))
        rounds = [number for number, flag in enumerate(flags, 1) if flag]
        if (current := round_of(state, view.id)) is not None and is_summed(current):
            rounds.append(current.slot.number)
        return replace(view, revealed=tuple(rounds) if view.is_private else (), cohort=tuple(sorted(accounts)))

    def _revealed(self, state: StateReader, task: Task) -> tuple[int, ...]:
        flags = self._settled.setdefault(task.id, [])
        while (settled := SETTLED.get(state, settled_key(task.id, len(flags) + 1))) is not None:
            # The state keeps only the last attempt of a settled round, so a repeated round counts for every client.
            flags.append(settled.slot.attempt > 0 or self._has_committed(settled))
        rounds = {number for number, has_revealed in enumerate(flags, 1) if has_revealed}
        current = round_of(state, task.id)
        if current is not None and self._has_committed(current) and not task.only_evaluates:
            rounds.add(current.slot.number)
        if len(flags) < task.round and task.attempt and task.status not in OPEN:
            rounds.add(task.round)  # as for a settled round: the COMMITs of its void attempts are forgotten
        if len(flags) < task.round and (task.attempt or task.status not in OPEN):
            # Copy detection remembers the models of the void attempts of an unsettled round.
            rounds.update(seen.number for _, seen in MODELS.scan(state, task.id) if seen.owner in self._keys)
        return tuple(sorted(rounds))

    def _has_committed(self, learning: LearningRound | SettledRound) -> bool:
        """Without masks a site offers its model before its REVEAL, which the chain may include too late or never."""
        return any(client.account in self._keys and client.committed is not None for client in learning.clients)

    def _has_revealed(self, learning: LearningRound | SettledRound) -> bool:
        return any(client.account in self._keys and client.revealed is not None for client in learning.clients)
