"""The chain facts and node settings that privacy decisions depend on, as an immutable snapshot.

The node reads the snapshot from its state and commands fetch it over RPC, so both decide with the same code.
"""

import json
from dataclasses import dataclass
from typing import Annotated, Any, Self

from bflnode.consensus.economy.terms import Terms
from bflnode.consensus.edition import rules_of
from bflnode.consensus.genesis import Genesis
from bflnode.consensus.record_json import parse_record, record_to_json
from bflnode.consensus.records import Record
from bflnode.consensus.state import StateReader
from bflnode.consensus.tables import (
    MODELS,
    PARTICIPANTS,
    SETTLED,
    all_tasks,
    current_round,
    current_rules,
    participant_key,
    settled_key,
)
from bflnode.consensus.task import LearningRound, Participant, SettledRound, Task, TaskSpecification, TaskStatus
from bflnode.consensus.types import AccountId, AtMost, Hash, Unsigned
from bflnode.fl.manifest import is_recipe
from bflnode.fl.privacy import TaskCost, task_cost
from bflnode.node.api import chain_types
from bflnode.node.config.settings import Configuration

from .guarantee import epsilon_asked, has_fixed_delta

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

    @property
    def key(self) -> str:
        """The id as the ledger has it."""
        return self.id.hex()

    @property
    def is_private(self) -> bool:
        """Whether the task trains with differential privacy."""
        return epsilon_asked(self.terms) > 0

    @property
    def has_recipe(self) -> bool:
        """Whether the task trains with code that the owner has to install."""
        return is_recipe(self.specification.architecture)

    @property
    def takes_part(self) -> bool:
        """Whether this account is registered and has not left."""
        return self.participant is not None and not self.participant.is_leaving

    def cost(self, count: int) -> TaskCost:
        """The privacy loss of the whole task at a site with this published count."""
        return task_cost(epsilon_asked(self.terms), count, is_fixed=has_fixed_delta(self.terms))


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """The snapshot.

    Attributes:
        tasks: all tasks of the chain, oldest first.
        limit: `training.epsilon`; 0 for no limit.
        delta: `training.delta`; 0 for the delta of the chain's first edition.
        began_with_fixed_delta: whether the genesis has edition 4 or later.
        has_fixed_delta: whether the chain has such an edition now.
        is_automatic: `tasks.automatic`.
        is_client: `training.enabled`.
    """

    tasks: tuple[TaskView, ...] = ()
    limit: float = 0.0
    delta: float = 0.0
    began_with_fixed_delta: bool = True
    has_fixed_delta: bool = True
    is_automatic: bool = True
    is_client: bool = True

    def task(self, key: str) -> TaskView | None:
        """The task with this hexadecimal id."""
        return next((task for task in self.tasks if task.key == key), None)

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
    """Takes snapshots for one account. It reads each settled round only once."""

    def __init__(self, genesis: Genesis, account: AccountId) -> None:
        self._genesis = genesis
        self._account = account
        self._settled: dict[Hash, list[bool]] = {}

    def read(self, state: StateReader, settings: Configuration | None = None) -> Context:
        """The snapshot after the last block; without settings there is no limit."""
        return Context(
            tasks=tuple(self._view(state, task) for task in all_tasks(state)),
            limit=0.0 if settings is None else settings.training.epsilon,
            delta=0.0 if settings is None else settings.training.delta,
            began_with_fixed_delta=rules_of(self._genesis.edition).has_fixed_delta,
            has_fixed_delta=current_rules(state).has_fixed_delta,
            is_automatic=settings is None or settings.tasks.automatic,
            is_client=settings is None or settings.training.enabled,
        )

    def _view(self, state: StateReader, task: Task) -> TaskView:
        participant = PARTICIPANTS.get(state, participant_key(task.id, self._account))
        return TaskView(
            id=task.id,
            specification=task.specification,
            terms=task.terms,
            requester=task.requester,
            is_founding=task.number < len(self._genesis.tasks),
            is_open=task.status in OPEN,
            round=task.round,
            clients=task.clients,
            participant=participant,
            revealed=self._revealed(state, task) if participant is not None and epsilon_asked(task.terms) else (),
        )

    def _revealed(self, state: StateReader, task: Task) -> tuple[int, ...]:
        flags = self._settled.setdefault(task.id, [])
        while (settled := SETTLED.get(state, settled_key(task.id, len(flags) + 1))) is not None:
            # The state keeps only the last attempt of a settled round, so a repeated round counts for every client.
            flags.append(settled.slot.attempt > 0 or self._has_revealed(settled))
        rounds = {number for number, has_revealed in enumerate(flags, 1) if has_revealed}
        current = current_round(state)
        if current is not None and current.slot.task == task.id and self._has_revealed(current):
            rounds.add(current.slot.number)
        if len(flags) < task.round and (task.attempt or task.status not in OPEN):
            # Copy detection remembers the models of the void attempts of an unsettled round.
            rounds.update(seen.number for _, seen in MODELS.scan(state, task.id) if seen.owner == self._account)
        return tuple(sorted(rounds))

    def _has_revealed(self, learning: LearningRound | SettledRound) -> bool:
        return any(client.account == self._account and client.revealed is not None for client in learning.clients)
