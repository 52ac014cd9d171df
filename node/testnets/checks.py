"""Verifies a testnet from the homes of its stopped nodes: blocks, supply, models and payouts."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import SettledClient, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import Pay, Terms
from bflnode.consensus.chain.transaction import model_commitment
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, Amount, BlobId
from bflnode.consensus.economy.payout_check import (
    Numbers,
    due_round,
    due_values,
    first_mismatch,
    stated_round,
    stated_values,
)
from bflnode.consensus.economy.round_pay import Share, expected_division, pay_of
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.ledger import genesis_state, validate_block
from bflnode.consensus.rounds.screening.verdicts import LEFT_OUT
from bflnode.consensus.rounds.sums import has_failed
from bflnode.consensus.state.membership import governance
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import SETTLED, TASKS, all_tasks
from bflnode.consensus.state.task_tables import VALUATIONS, Stage
from bflnode.consensus.state.tree import StateReader, StateTree
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.audit.fault_text import fault_text
from bflnode.node.audit.verify import verify_chain
from bflnode.node.config.home import Home
from bflnode.node.config.settings import Storage
from bflnode.node.findings.screening import spoilt_cause
from bflnode.node.journal import Journal
from bflnode.node.models.retention import Retention
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import MissingError

SHOWN_DIGITS = 12
"""Hex digits of an id in a sentence."""


@dataclass(frozen=True, slots=True)
class Check:
    """One statement about a testnet, checked by the program.

    Attributes:
        id: stable name.
        title: the statement.
        ok: whether it holds.
        detail: what was found: figures when it holds, the first contradiction when it doesn't.
    """

    id: str
    title: str
    ok: bool
    detail: str


@dataclass(frozen=True, slots=True)
class StoppedNode:
    """One stopped node, opened."""

    name: str
    account: AccountId
    store: ChainStore
    blobs: BlobStore
    journal: Journal
    home: Home | None = None


class _AllModels(BlobStore):
    """The files of one node, and of the others where it lacks one, since it was down in that learning round."""

    def __init__(self, first: BlobStore, others: Sequence[BlobStore]) -> None:
        super().__init__(first.root, is_shared=True)
        self._others = others

    def path(self, blob: BlobId) -> Path:
        """The file of a blob, whoever has it."""
        other = None if self.has(blob) else next((store for store in self._others if store.has(blob)), None)
        return super().path(blob) if other is None else other.path(blob)


class CommonChain:
    """Reads the opened nodes up to a height that all of them have.

    What all nodes agree on is read from the one with most models, the one that was down least. In a live testnet,
    tasks may still be running, and only the models of recent rounds are stored.
    """

    def __init__(self, nodes: Sequence[StoppedNode], height: int, *, is_live: bool = False) -> None:
        self._is_live = is_live
        self.nodes = nodes
        self.height = height
        self.first = max(nodes, key=lambda node: len(node.blobs.list()))
        self.reference = self.first.store
        self.genesis = self.reference.genesis
        self.names = {node.account: node.name for node in nodes}
        self.state = self.reference.history(self.reference.load_state())
        # The reference may be some blocks ahead of the others.
        records = (record for task in all_tasks(self.state) for _, record in SETTLED.scan(self.state, task.id))
        self.settled = tuple(record for record in records if record.height <= height)

    def name(self, account: AccountId) -> str:
        """The name of an account's node, or its short id."""
        return self.names.get(account, account.hex()[:SHOWN_DIGITS])

    def verify(self) -> tuple[int, tuple[Check, ...]]:
        """The number of transactions, and all checks in the order in which people read them."""
        transactions, supply = self._check_supply()
        rounds, heads = self._check_rounds(), self._check_heads()
        return transactions, (rounds, heads, supply, self._check_models(), self._check_payouts(), self._check_chain())

    def _check_rounds(self) -> Check:
        title = "every learning round was aggregated and settled, at every node"
        for node in self.nodes:
            state = node.store.history(node.store.load_state())
            for task in all_tasks(state):
                fault = "" if self._is_live and task.status not in ENDED else _unfinished(state, task)
                if fault:
                    return Check("rounds", title, False, f"{node.name}: task {task.specification.name} {fault}")
        void = sum(record.slot.attempt for record in self.settled)
        detail = f"{len(self.settled)} rounds" + (f", {void} void attempts" if void else "")
        left_out = Counter(
            one.account for record in self.settled for one in record.clients if one.exclusion in LEFT_OUT
        )
        detail += "".join(f", {self.name(account)} left out of {count}" for account, count in left_out.items())
        if self._is_live:
            failed = sum(map(has_failed, self.settled))
            return Check("rounds", "every task is running or finished", True, f"{detail}, {failed} without a result")
        if failed := sum(map(has_failed, self.settled)):
            return Check("rounds", "every task finished, at every node", True, f"{detail}, {failed} without a result")
        return Check("rounds", title, True, detail)

    def _check_heads(self) -> Check:
        title = "all nodes have the same head and state root"
        expected = self.reference.header(self.height)
        for node in self.nodes:
            header = node.store.header(self.height)
            if (header.id, header.state_root) != (expected.id, expected.state_root):
                detail = (
                    f"at height {self.height} {self.first.name} has {_short(expected.id)} with root "
                    f"{_short(expected.state_root)}, {node.name} {_short(header.id)} with {_short(header.state_root)}"
                )
                return Check("heads", title, False, detail)
        found = f"{len(self.nodes)} nodes at height {self.height}: {_short(expected.id)}"
        return Check("heads", title, True, f"{found}, root {_short(expected.state_root)}")

    def _check_supply(self) -> tuple[int, Check]:
        """Execute all blocks and add up all tokens but those that decisions minted; also the number of transactions."""
        title = "the token supply is constant"
        supply, transactions = self.genesis.supply, 0
        try:
            for height, tree, count in self._states():
                transactions += count
                found = tokens_in(tree) - governance(tree).minted
                if found != supply:
                    detail = f"{found} micro-tokens at height {height}, not {supply}"
                    return transactions, Check("supply", title, False, detail)
        except Rejection as rejection:
            return transactions, Check("supply", title, False, f"a block cannot be executed: {rejection}")
        return transactions, Check("supply", title, True, f"{supply} micro-tokens at each of {self.height} heights")

    def _states(self) -> Iterator[tuple[int, StateTree, int]]:
        """The state after each block, executed anew from the genesis."""
        tree, parent = genesis_state(self.genesis), None
        for block in self.reference.blocks(1, self.height + 1):
            tree.apply(validate_block(self.genesis, tree, parent, block).changes)
            parent = block.header
            yield block.height, tree, len(block.transactions)

    def _check_models(self) -> Check:
        title = "every paid client's stored model matches its commitment"
        count = 0
        for record in self._rounds_with_models():
            for client in _paid(record):
                fault = self._model_fault(record, client)
                if fault:
                    name = self.name(client.account)
                    return Check("models", title, False, f"{name}, round {record.slot.number}: {fault}")
                count += 1
        return Check("models", title, count > 0, f"{count} models" if count else "nobody was paid")

    def _rounds_with_models(self) -> Sequence[SettledRound]:
        """The rounds that no node has pruned. The node with the longest chain has pruned most."""
        if not self._is_live:
            return self.settled
        store = max((node.store for node in self.nodes), key=lambda store: store.tip().height)
        state = store.history(store.load_state())
        kept_from = Retention(state, (), (), Storage().keep_rounds).kept_from
        return [one for one in self.settled if one.slot.number >= kept_from[one.slot.task.hex()]]

    def _model_fault(self, record: SettledRound, client: SettledClient) -> str:
        if client.committed is None or client.revealed is None:
            return "paid without a COMMIT or REVEAL"
        revealed = client.revealed
        chain_id = self.genesis.chain_id
        # A masked vector depends on the whole cohort, so its client commits to a key instead.
        promised = revealed.model if client.committed.key is None else BlobId(client.committed.key)
        report = revealed.report if client.committed.key is None else b""
        # A contract's later attempts go on with the commitments of the one that revealed the models.
        slots = (replace(record.slot, attempt=attempt) for attempt in range(record.slot.attempt, -1, -1))
        if client.committed.commitment not in (
            model_commitment(chain_id, slot, client.account, promised, revealed.salt, report) for slot in slots
        ):
            return f"{_short(revealed.model)} does not match the commitment"
        # A client from outside the testnet keeps its own disk: then the committee's copies speak for it.
        holders = [node for node in self.nodes if node.account == client.account] or self.nodes
        fault = ""
        for node in holders:
            try:
                node.blobs.get(revealed.model)
            except MissingError as error:
                fault = str(error)
            else:
                return ""
        return fault

    def _check_payouts(self) -> Check:
        by = "cluster size" if all(pay_of(task.terms) is Pay.BFLN for task in all_tasks(self.state)) else "terms"
        title = f"every round paid exactly its reward, by {by}"
        for record in self.settled:
            task = TASKS.get(self.state, record.slot.task)
            assert task is not None, "a settled learning round has a task"
            fault = payout_fault(record, task.specification, task.terms)
            if fault:
                return Check("payouts", title, False, f"round {record.slot.number}: {fault}")
        for task in all_tasks(self.state):
            fault = values_fault(self.state, task)
            if fault:
                return Check("payouts", title, False, f"contributions to {task.specification.name}: {fault}")
        total = sum(record.reward for record in self.settled)
        return Check("payouts", title, True, f"{total} micro-tokens in {len(self.settled)} rounds")

    def _check_chain(self) -> Check:
        title = "the chain re-executes from genesis to the same roots, clusters, models and payouts"
        models = _AllModels(self.first.blobs, [node.blobs for node in self.nodes])
        found = verify_chain(self.reference, models, reexecute=True, home=self.first.home)
        if found.fault is not None:
            fault = found.fault
            where = f"block {fault.height}, {fault.check}/{fault.rule}"
            text = fault_text(fault.rule, fault.subject, fault.expected, fault.got)
            return Check("chain", title, False, f"{where}, {text}")
        settled = sum(task.settled for task in found.reexecution)
        again = sum(task.reexecuted for task in found.reexecution)
        executed = f"{found.verified} blocks, {found.transactions} transactions"
        detail = f"{executed}, {again} of {settled} aggregations computed again"
        return Check("chain", title, again > 0 and (again == settled or self._is_live), detail)


def check_analysis(result: AnalysisInfo) -> Check:
    """Whether every analysis of the task has finished."""
    detail = result["message"] or f"{result['status']} after round {result['round']}"
    if failed := sum(one["status"] == "failed" for one in result["analyses"]):
        detail = f"{failed} of {len(result['analyses'])} analyses failed"
    return Check("analysis", "the analysis has a result", result["status"] == "finished" and not failed, detail)


def tokens_in(reader: StateReader) -> Amount:
    """All micro-tokens in a state: free, bonded, unbonding, in the admission pool and in escrow."""
    return sum(money(reader).values())


def payout_fault(record: SettledRound, specification: TaskSpecification, terms: Terms | None = None) -> str:
    """What is wrong with the payouts of a learning round by the task's terms; nothing when all is right."""
    expected = expected_division(specification, terms, record)
    for position, client in enumerate(record.clients):
        share = expected.shares.get(position, Share(-1, 0))
        if (client.gross, client.fee) != (share.gross, share.fee):
            got, wanted = f"{client.gross} less {client.fee}", f"{share.gross} less {share.fee}"
            return f"client {_short(client.account)} got {got} instead of {wanted}"
    paid = sum(client.gross - client.fee for client in record.clients) + record.aggregator_income
    if paid != expected.paid:
        return f"{paid} paid instead of {expected.paid}"
    return _first_difference(due_round(specification, terms, record), stated_round(record))


def values_fault(state: StateReader, task: Task) -> str:
    """What is wrong with what a task has paid for the worth of models; nothing when all is right."""
    valuation = VALUATIONS.get(state, task.id)
    if valuation is None or valuation.stage is not Stage.DONE:
        return ""
    return _first_difference(due_values(state, task), stated_values(state, task))


def _first_difference(due: Numbers, stated: Numbers) -> str:
    wrong = first_mismatch(due, stated)
    return "" if wrong is None else f"{wrong.name} is {wrong.stated} instead of {wrong.due}"


def _unfinished(state: StateReader, task: Task) -> str:
    """What a task lacks; nothing when it is done. A task on sums may end early, or outlast a failed round."""
    settled = [record for _, record in SETTLED.scan(state, task.id)]
    done = sum(record.aggregation is not None for record in settled)
    may_end_early = task.is_converged or task.best is not None or not profile_of(task).has_clusters
    if task.status is TaskStatus.DONE and (done == task.specification.rounds or may_end_early):
        return ""
    if settled and (spoilt := spoilt_cause(max(settled, key=lambda record: record.slot.number))):
        return f"is {task.status.name.lower()}, because {spoilt[0]}"
    return f"is {task.status.name.lower()} with {done} of {task.specification.rounds} rounds aggregated"


def _paid(record: SettledRound) -> Iterator[SettledClient]:
    included = (record.clients[position] for position in record.included if record.aggregation is not None)
    return chain((one for one in record.clients if one.gross > 0), (one for one in included if one.is_unchanged))


def _short(identifier: bytes) -> str:
    return identifier.hex()[:SHOWN_DIGITS]
