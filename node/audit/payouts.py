"""Finding every payout of a chain again: what each task has paid to whom, and the first number that is wrong.

`verify` executes the blocks anew, and so pays everything again. Here each payout that this gives is compared with the
one that the node's state holds, number by number, and with the formula. What a snapshot's chain paid before it is
checked by the formula alone. So a state that somebody has changed is not only wrong: it is known which payout was.

What belongs here: comparing and adding up. The rules are in `consensus.economy.payout_check`.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import asdict, dataclass
from typing import Any, cast

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import Amount, Hash
from bflnode.consensus.economy.payout_check import (
    Numbers,
    due_round,
    due_values,
    first_mismatch,
    stated_round,
    stated_values,
)
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.state.archive import archived_tasks, task_entries, task_of_key
from bflnode.consensus.state.tables import SETTLED, TASKS, all_tasks
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, Stage
from bflnode.consensus.state.tree import StateReader, StateTree, Table
from bflnode.node.api import chain_types
from bflnode.storage.chain_store import ChainStore

from .reexecution import Check, fault_at
from .statement import round_totals, task_statement
from .verify import Progress, Verification, verify_chain

COMPARED: tuple[Table[Any], ...] = (SETTLED, VALUATIONS, SHAPLEY_VALUES, TASKS)
"""Tables with the numbers of payouts."""

NOTHING = "nothing"
"""What is said where a payout has no such number."""


@dataclass(frozen=True, slots=True)
class TaskPayouts:
    """Where the money of a task went, in micro-tokens: all but the first amount add up to that.

    Attributes:
        task: its id, hexadecimal.
        name: its requester's name for it.
        status: where it is in its life.
        rounds: learning rounds that were paid.
        funded: what its requester has paid for it.
        clients: paid to them at the end of learning rounds.
        aggregators: paid for aggregating.
        worth: paid to clients for what their models were worth.
        centre: paid for valuing.
        pool: what rounding left where nobody valued; it went into the admission pool.
        refunded: what the requester got back.
        held: what is still to be paid.
    """

    task: str
    name: str
    status: str
    rounds: int
    funded: Amount
    clients: Amount
    aggregators: Amount
    worth: Amount
    centre: Amount
    pool: Amount
    refunded: Amount
    held: Amount


@dataclass(frozen=True, slots=True)
class PayoutAudit:
    """What an audit has found.

    Attributes:
        verification: of the chain, whose fault is the first wrong payout if there is one.
        payouts: how many learning rounds and valuings were compared.
        tasks: an entry each; empty where something is wrong.
        unchecked: hexadecimal ids of the archived tasks whose records no peer has sent yet; `tasks` omits them.
    """

    verification: Verification
    payouts: int
    tasks: tuple[TaskPayouts, ...]
    unchecked: tuple[str, ...] = ()

    def to_json(self) -> chain_types.Audit:
        """As RPC and the command line give it."""
        found = self.verification
        return {
            "is_valid": found.is_valid,
            "chain_id": found.chain_id,
            "base": found.base,
            "verified": found.verified,
            "tip": found.tip,
            "payouts": self.payouts,
            "tasks": [cast(chain_types.TaskPayouts, asdict(task)) for task in self.tasks],
            "unchecked": list(self.unchecked),
            "fault": found.to_json()["fault"],
        }


def audit_payouts(
    store: ChainStore, *, progress: Progress | None = None, start: StateTree | None = None
) -> PayoutAudit:
    """Find all payouts of a chain again, up to the first that is wrong.

    Args:
        store: the chain; its state may be one that its blocks don't lead to.
        progress: told after each block.
        start: as `verify_chain` takes it.

    Raises:
        StorageError: the disk is at fault.
    """
    comparison = _Comparison(store)
    verification = verify_chain(store, None, reexecute=False, progress=progress, start=start, watch=comparison.compare)
    tasks: tuple[TaskPayouts, ...] = ()
    if verification.is_valid:
        tasks = tuple(account_for(store.genesis, store.history(store.load_state()), without=comparison.missing))
    return PayoutAudit(verification, comparison.payouts, tasks, tuple(sorted(one.hex() for one in comparison.missing)))


def account_for(genesis: Genesis, state: StateReader, *, without: Collection[Hash] = ()) -> Iterator[TaskPayouts]:
    """Where the money of each task went, except for the tasks in `without`."""
    for task in (one for one in all_tasks(state) if one.id not in without):
        totals = round_totals(state, task)
        statement = task_statement(genesis, state, task, totals)
        sites = statement["sites"]
        yield TaskPayouts(
            task=statement["task"],
            name=statement["name"],
            status=statement["status"],
            rounds=totals.paid_rounds,
            funded=statement["deposit"],
            clients=sum(site["round_pay"] for site in sites),
            aggregators=sum(site["aggregation_fees"] for site in sites),
            worth=sum(site["contribution_pay"] for site in sites),
            centre=sum(site["evaluation_fee"] for site in sites),
            pool=statement["rounding"],
            refunded=statement["refund"],
            held=statement["escrow"],
        )


class _Comparison:
    """The payouts that the node's state holds, beside those that executing the blocks gives."""

    def __init__(self, store: ChainStore) -> None:
        self.payouts = 0
        self.missing = frozenset(store.archives.missing())  # an archive that arrives during the audit comes too late
        self._is_start = True
        self._store = store
        self._height = store.tip().height
        self._state = store.history(store.load_state())

    def compare(self, height: int, executed: StateReader, keys: Iterable[bytes]) -> None:
        """Compare the payouts among the records that a block has changed.

        Raises:
            FaultError: the first number that is wrong.
        """
        if height > self._height:  # a running node has gone on
            self._height, self._state = self._store.tip().height, self._store.history(self._store.load_state())
        keys = tuple(key for key in keys if executed.get(key) is not None)  # archiving deletes
        if self._is_start:
            self._is_start, keys = False, self._with_archives(executed, keys)
        executed = self._store.history(executed)  # a snapshot may hold the rest of a task that was being archived
        self._require_readable(height, executed, keys)
        for key in keys:
            if key.startswith(SETTLED.prefix):
                self._compare_round(height, executed, key[len(SETTLED.prefix) :])
            elif key.startswith(VALUATIONS.prefix):
                self._compare_values(height, executed, Hash(key[len(VALUATIONS.prefix) :]))
            elif key.startswith(TASKS.prefix):
                self._compare_rest(height, executed, Hash(key[len(TASKS.prefix) :]))

    def _with_archives(self, start: StateReader, keys: Iterable[bytes]) -> tuple[bytes, ...]:
        """The keys of a snapshot and of the tasks archived before it, except for tasks whose archive is missing."""
        self._store.archives.check(start)
        history = self._store.history(start)
        tasks = (task for task in archived_tasks(start) if task not in self.missing)
        archived = (key for task in tasks for key, _ in task_entries(history, task))
        return tuple(sorted({*archived, *(key for key in keys if task_of_key(key) not in self.missing)}))

    def _require_readable(self, height: int, executed: StateReader, keys: Iterable[bytes]) -> None:
        """A stored state that is read without a check may hold anything."""
        for key in keys:
            data = self._state.get(key)
            table = next((table for table in COMPARED if key.startswith(table.prefix)), None)
            if table is not None and data is not None and data != executed.get(key):
                try:
                    table.record_type.from_bytes(data, max_bytes=len(data))
                except Rejection as rejection:
                    subject = f"{table.prefix.decode()}{key[len(table.prefix) :].hex()}"
                    raise fault_at(height, Check.STORED, "readable", subject, "a record", str(rejection)) from rejection

    def _compare_round(self, height: int, executed: StateReader, key: bytes) -> None:
        settled, stated = SETTLED.get(executed, key), SETTLED.get(self._state, key)
        assert settled is not None, "the block has written it"
        task, name = _task(executed, settled.slot.task), f"learning round {settled.slot.number}"
        _require(height, task, name, stated_round(settled), {} if stated is None else stated_round(stated))
        _require(height, task, name, due_round(task.specification, task.terms, settled), stated_round(settled))
        self.payouts += 1

    def _compare_values(self, height: int, executed: StateReader, key: Hash) -> None:
        valuation, stated = VALUATIONS.get(executed, key), VALUATIONS.get(self._state, key)
        assert valuation is not None, "the block has written it"
        if valuation.stage is not Stage.DONE:
            return
        task = _task(executed, key)
        numbers = {} if stated is None else stated_values(self._state, task)
        _require(height, task, "valuing", stated_values(executed, task), numbers)
        _require(height, task, "valuing", due_values(executed, task), numbers)
        self.payouts += 1

    def _compare_rest(self, height: int, executed: StateReader, key: Hash) -> None:
        """What a task still holds once it has ended: all else has been refunded."""
        task, stated = _task(executed, key), TASKS.get(self._state, key)
        if task.status in ENDED:
            held = {} if stated is None else {"tokens still held": stated.escrow}
            _require(height, task, "refund", {"tokens still held": 0}, held)


def _require(height: int, task: Task, payout: str, due: Numbers, stated: Numbers) -> None:
    wrong = first_mismatch(due, stated)
    if wrong is not None:
        subject = f"{payout} of task {task.id.hex()[:16]}, {wrong.name}"
        got = NOTHING if wrong.stated is None else str(wrong.stated)
        raise fault_at(height, Check.PAYOUT, payout.split()[0], subject, str(wrong.due), got)


def _task(state: StateReader, task: Hash) -> Task:
    record = TASKS.get(state, task)
    assert record is not None, "tasks are kept for ever"
    return record
