"""The state's records of tasks' payouts and of decisions, decoded once for all blocks that a request explains."""

from dataclasses import replace
from functools import cached_property

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import MAX_PROPOSED_MS, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import selection_of
from bflnode.consensus.chain.transaction import ActionKind, Decide, TaskCancel
from bflnode.consensus.codec.types import AccountId, Amount, Hash
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.membership import DECISIONS, AppliedDecision, lineage
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, all_tasks, settled_key
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, ShapleyEvaluation, Stage
from bflnode.consensus.state.tree import StateReader

from .statement import task_statement

COMMITTEE_ACTIONS = (ActionKind.ADD_MEMBER, ActionKind.REMOVE_MEMBER, ActionKind.REPLACE_KEY)
"""The actions that can take a validator out of a committee. ADD_MEMBER does so with a stake of 0."""


def stopped_tasks(block: Block) -> set[Hash]:
    """The tasks that a block cancels, for their requesters or by a decision."""
    bodies = [transaction.body for transaction in block.transactions]
    actions = (action for body in bodies if isinstance(body, Decide) for action in body.actions)
    stopped = {action.task for action in actions if action.kind is ActionKind.STOP_TASK}
    return stopped | {body.task for body in bodies if isinstance(body, TaskCancel)}


class PayRecords:
    """A cache over one state."""

    def __init__(self, genesis: Genesis, state: StateReader) -> None:
        self.genesis, self.state = genesis, state
        self._tasks: dict[Hash, TaskRecords] = {}

    def of_task(self, task: Task) -> "TaskRecords":
        """One task's records."""
        return self._tasks.setdefault(task.id, TaskRecords(self, task))

    @cached_property
    def tasks(self) -> tuple[Task, ...]:
        """All tasks of the chain."""
        return tuple(all_tasks(self.state))

    @cached_property
    def decisions(self) -> tuple[AppliedDecision, ...]:
        """All decisions, oldest first."""
        return tuple(decision for _, decision in DECISIONS.scan(self.state))

    @cached_property
    def last_committee_change(self) -> int:
        """The height of the last decision that can have changed a committee; 0 if there is none."""
        changes = (one for one in self.decisions if any(action.kind in COMMITTEE_ACTIONS for action in one.actions))
        return max((one.height for one in changes), default=0)


class TaskRecords:
    """The amounts and times of one task's payouts. Each property can raise `MissingArchiveError`."""

    def __init__(self, chain: PayRecords, task: Task) -> None:
        self.chain, self.task, self._state = chain, task, chain.state

    @cached_property
    def last(self) -> SettledRound | None:
        """The last settled round."""
        number = last_settled(self._state, self.task)
        return SETTLED.get(self._state, settled_key(self.task.id, number)) if number else None

    @cached_property
    def first_height(self) -> int:
        """The block that settled the first round; 0 if none did."""
        first = SETTLED.get(self._state, settled_key(self.task.id, 1))
        return 0 if first is None else first.height

    @cached_property
    def trained_ms(self) -> int:
        """The earliest header time at which the task can have stopped training, and paid its refund.

        `Task.header_ms` moves while a task waits. It also moves if a site leaves a task that has already ended.
        """
        settled_ms = 0 if self.last is None else self.last.settled_header_ms
        if settled_ms >= self.task.header_ms:
            return settled_ms
        has_leavers = any(one.is_leaving for _, one in PARTICIPANTS.scan(self._state, self.task.id))
        return settled_ms if has_leavers and not self._has_expired else self.task.header_ms

    @cached_property
    def ended_ms(self) -> int | None:
        """The header time of the refund, if the task evidently ended with a round or with a wait for clients."""
        if self.last is not None and self.last.settled_header_ms > self.task.header_ms:
            return self.last.settled_header_ms  # a task that goes on after a round sets `header_ms`
        return self.task.header_ms if self._has_expired else None

    @property
    def is_cancelled_in_training(self) -> bool:
        """Whether the task was cancelled before any evaluation round, so that a cancellation took effect at once."""
        selection = selection_of(self.task.terms)
        return self._is_cancelled and (selection is None or selection.trains)

    @cached_property
    def first_requester(self) -> AccountId:
        """A task names the heir of a key that was replaced between its refund and the end of its evaluation."""
        return lineage(self._state, self.task.requester)[-1]

    @cached_property
    def refund(self) -> Amount:
        """The refund according to the task's statement. A caller that has the statement may set it."""
        return task_statement(self.chain.genesis, self._state, self.task)["refund"]

    @cached_property
    def valuation(self) -> ShapleyEvaluation | None:
        """The contribution evaluation, once it has paid."""
        found = VALUATIONS.get(self._state, self.task.id)
        return found if found is not None and found.stage is Stage.DONE else None

    @cached_property
    def shares(self) -> dict[AccountId, Amount]:
        """Each key's contribution pay."""
        start = len(self.task.id)
        return {AccountId(key[start:]): share.amount for key, share in SHAPLEY_VALUES.scan(self._state, self.task.id)}

    @property
    def _is_cancelled(self) -> bool:
        return self.task.is_cancelled or self.task.status is TaskStatus.CANCELLED

    @property
    def _has_expired(self) -> bool:
        """Whether the task ended for lack of validators or clients. Only a proposal expires without an extension."""
        task = self.task
        if not self._is_cancelled or task.clients >= task.awaited_clients:
            return False
        if task.is_extended:
            return task.clock_ms >= task.registration_deadline_ms
        # An accepted task with a longer registration outlasts a proposal's deadline, and may then be cancelled.
        is_unambiguous = task.specification.deadlines.registration_ms <= MAX_PROPOSED_MS
        return is_unambiguous and task.clock_ms >= replace(task, status=TaskStatus.PROPOSED).registration_deadline_ms
