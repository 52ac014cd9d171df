"""What a block is executed on: the parent's state, the block's context, and the changes and events so far.

Moving money between accounts is here, since everything that pays goes through it. Which rules move it is said in
`ledger`, `registration`, `rounds.phases` and `settlement`.
"""

from dataclasses import dataclass
from enum import StrEnum

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import LearningRound, Task
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.types import AccountId, Amount, Hash

from .membership import add_to_pool, current_key, is_removed
from .tables import ACCOUNTS, NO_STAKE, ROUNDS, STAKES, TASKS, Account, Stake, current_rules, running_rounds
from .tree import Changes, StateReader, StateView


@dataclass(frozen=True, slots=True)
class BlockContext:
    """What a block's header says that its execution depends on; `round` is that of agreement."""

    height: int
    round: int
    time_ms: int
    proposer: AccountId


class EventKind(StrEnum):
    """What happened to a task or a validator, for logs and statistics: nothing in consensus reads it."""

    ROUND_OPENED = "round-opened"
    PHASE_CHANGED = "phase-changed"
    PHASE_EXTENDED = "phase-extended"
    GRACE_STARTED = "grace-started"
    AGGREGATOR_REPLACED = "aggregator-replaced"
    ROUND_VOID = "round-void"
    ROUND_SETTLED = "round-settled"
    CLIENT_LEFT = "client-left"
    TASK_PROPOSED = "task-proposed"
    TASK_ACCEPTED = "task-accepted"
    TASK_WAITING = "task-waiting"
    TASK_VALUING = "task-valuing"
    TASK_DONE = "task-done"
    TASK_CANCELLED = "task-cancelled"
    JAILED = "jailed"
    UNJAILED = "unjailed"
    SLASHED = "slashed"
    TOMBSTONED = "tombstoned"
    UPGRADED = "upgraded"
    DECIDED = "decided"


@dataclass(frozen=True, slots=True)
class Event:
    """Something that a block did to a learning round, or (without a slot) to a validator; `detail` is for people."""

    kind: EventKind
    slot: Slot | None
    account: AccountId | None
    detail: str


class Workspace:
    """A state with changes on top, on which one block is executed.

    Callers check everything before they change anything, so a rejected transaction leaves nothing behind. Running
    learning rounds are kept decoded and written once, in `changes`: they are the large records, and most transactions
    of a block change one.

    Attributes:
        genesis: the chain's parameters.
        context: of the block.
        rules: the corrected rules that the block follows.
        view: the state with the changes so far, but those of running learning rounds.
        events: what happened so far, in order.
        changed_stakes: whose stake changed since `staking` chose the validators.
        ended_committee: of the learning round that ended last in this block; empty if none did.
        ended_committees: the same for each task.
        parent_clocks_ms: the clock of each task's learning round as the parent left it.
        parent_clock_ms: the first of those; 0 if none ran.
    """

    def __init__(self, genesis: Genesis, context: BlockContext, reader: StateReader) -> None:
        self.genesis = genesis
        self.context = context
        self.rules = current_rules(reader)
        self.view = StateView(reader)
        self.events: list[Event] = []
        self.changed_stakes: set[AccountId] = set()
        self.ended_committee: tuple[Validator, ...] = ()
        self.ended_committees: dict[Hash, tuple[Validator, ...]] = {}
        self._rounds = {current.slot.task: current for current in running_rounds(reader)}
        self.parent_clocks_ms = {task: current.clock_ms for task, current in self._rounds.items()}
        self.parent_clock_ms = next(iter(self.parent_clocks_ms.values()), 0)
        self._changed_rounds: set[Hash] = set()

    @property
    def rounds(self) -> tuple[LearningRound, ...]:
        """The learning rounds that run, in the order of their tasks' ids."""
        return tuple(self._rounds[task] for task in sorted(self._rounds))

    @property
    def round(self) -> LearningRound | None:
        """The first of `rounds`, and the only one without `EditionRules.runs_concurrently`."""
        return next(iter(self.rounds), None)

    def round_of(self, task: Hash) -> LearningRound | None:
        """The running learning round of a task."""
        return self._rounds.get(task)

    def put_round(self, current: LearningRound) -> None:
        """Record a running learning round's new state."""
        assert self.rules.runs_concurrently or self._rounds.keys() <= {current.slot.task}, "one task runs at a time"
        self._rounds[current.slot.task] = current
        self._changed_rounds.add(current.slot.task)

    @property
    def are_stakes_changed(self) -> bool:
        """Whether a stake changed since `staking` chose the validators."""
        return bool(self.changed_stakes)

    def drop_round(self, task: Hash | None = None) -> None:
        """End the running learning round of a task, by default `round`."""
        task = task or min(self._rounds)
        ROUNDS.delete(self.view, task)
        self.ended_committee = self.ended_committees[task] = self._rounds.pop(task).committee
        self._changed_rounds.discard(task)

    def changes(self) -> Changes:
        """All changes so far, those of running learning rounds among them."""
        for task in sorted(self._changed_rounds):
            ROUNDS.put(self.view, task, self._rounds[task])
        self._changed_rounds.clear()
        return self.view.changes

    def task(self, task: Hash) -> Task:
        """A task that is known to exist."""
        record = TASKS.get(self.view, task)
        assert record is not None, f"no task {task.hex()}"
        return record

    def put_task(self, task: Task) -> None:
        """Record a task's new state."""
        TASKS.put(self.view, task.id, task)

    def balance(self, account: AccountId) -> Amount:
        """Free balance of an account, 0 if there is none."""
        record = ACCOUNTS.get(self.view, account)
        return 0 if record is None else record.balance

    def credit(self, account: AccountId, amount: Amount) -> None:
        """Add to the free balance of an account, which is opened if there is none.

        Payments to a removed key go to its heir, or to the admission pool if it has none.
        """
        assert amount >= 0, amount
        account = current_key(self.view, account)
        if is_removed(self.view, account):
            add_to_pool(self.view, amount)
            return
        record = ACCOUNTS.get(self.view, account) or Account(0, 0)
        ACCOUNTS.put(self.view, account, replace(record, balance=record.balance + amount))

    def put_stake(self, account: AccountId, stake: Stake) -> None:
        """Record what an account has at stake."""
        if stake == NO_STAKE:
            STAKES.delete(self.view, account)
        else:
            STAKES.put(self.view, account, stake)
        self.changed_stakes.add(account)

    def note(
        self, kind: EventKind, slot: Slot | None = None, detail: str = "", *, account: AccountId | None = None
    ) -> None:
        """Add an event."""
        self.events.append(Event(kind, slot, account, detail))
