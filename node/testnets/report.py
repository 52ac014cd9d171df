"""What a testnet did, read from the homes of its stopped nodes, and checked: nothing is taken from what a node said.

What belongs here: the checks, and the figures of rounds and balances. How they look is in `report_text`.
"""

import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field, replace
from itertools import chain
from pathlib import Path
from statistics import fmean
from typing import Any

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import SettledClient, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import Terms, optimiser_of
from bflnode.consensus.chain.transaction import model_commitment
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, Amount, BlobId
from bflnode.consensus.economy.audit import (
    Numbers,
    due_round,
    due_values,
    first_wrong,
    stated_round,
    stated_values,
)
from bflnode.consensus.economy.division import Share, expected_division, is_by_worth
from bflnode.consensus.economy.reputation import settled_rounds
from bflnode.consensus.ledger import genesis_state, validate_block
from bflnode.consensus.rounds.sums import has_failed
from bflnode.consensus.store.membership import governance
from bflnode.consensus.store.supply import money
from bflnode.consensus.store.tables import SETTLED, TASKS, all_tasks, stake_of
from bflnode.consensus.store.task_tables import VALUATIONS, Stage
from bflnode.consensus.store.tree import StateReader, StateTree
from bflnode.fl.scoring.comparison import Comparison, mean_comparison
from bflnode.fl.scoring.evaluation import Means, means_of
from bflnode.fl.scoring.metrics import Metrics
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.api.task_kinds import report_keys
from bflnode.node.audit.verify import verify_chain
from bflnode.node.config.home import Home
from bflnode.node.privacy.guarantee import founding_privacy_text
from bflnode.node.queries.analyses import analysis
from bflnode.node.queries.inspector import Inspector, Sources
from bflnode.node.queries.manifests import known_model
from bflnode.node.queries.selection import selection_json
from bflnode.node.queries.sum_tasks import strategy_text
from bflnode.node.queries.task_remarks import task_remarks
from bflnode.node.state.journal import EVALUATIONS, Journal, RoundEntry
from bflnode.node.state.stored_chain import open_store
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.notes import privacy_note
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import InUseError, MissingError
from bflnode.storage.home_lock import HomeLock

from .earnings import earnings_of
from .faulty_nodes import ScreeningLine, faulty_names, screening_lines
from .folder import Testnet, load_testnet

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
class Payment:
    """What a client got in a learning round, in micro-tokens. `cluster` is None for one that wasn't aggregated."""

    node: str
    account: str
    cluster: int | None
    exclusion: str
    gross: Amount
    fee: Amount
    net: Amount


@dataclass(frozen=True, slots=True)
class RoundLine:
    """One settled learning round. Accuracies, loss and training time are means over the nodes that measured them.

    Attributes:
        number: from 1.
        attempt: from 0; a later one means that earlier ones were void.
        height: of the block that settled it.
        packer: who proposed the block with the aggregation; the aggregator, unless it missed its turn to propose.
        aggregator: who aggregated; None for a round whose every attempt was void.
        clients: how many took part.
        clusters: sizes, in the order of labels.
        received_accuracy: of what clients predicted with before training, on their own test data.
        post_accuracy: after local training, before aggregation.
        control_accuracy: of a model trained on the own data alone.
        global_accuracy: of the model that clients received, on the global test set.
        loss: of the last local epoch.
        training_s: of local training.
        seconds: from its opening to its settlement, in header time.
        reward: what was paid out, in micro-tokens.
        aggregator_income: fees and dust, in micro-tokens.
        payments: one a client.
        measured: all that nodes measured on their own test data, as means: `received`, `post`, `control`.
        metrics: for the same stages, the unweighted mean of each named metric over the nodes that report it.
        is_spoilt: the round's sum was invalid and changed nothing.
        comparison: the mean of the nodes' evaluations of the model that the round produced, where they have any.
    """

    number: int
    attempt: int
    height: int
    packer: str
    aggregator: str | None
    clients: int
    clusters: tuple[int, ...]
    received_accuracy: float | None
    post_accuracy: float | None
    control_accuracy: float | None
    global_accuracy: float | None
    loss: float | None
    training_s: float | None
    seconds: float
    reward: Amount
    aggregator_income: Amount
    payments: tuple[Payment, ...]
    measured: Mapping[str, Means | None] = field(default_factory=dict)
    metrics: Mapping[str, Metrics] = field(default_factory=dict)
    is_spoilt: bool = False
    comparison: Comparison | None = None


@dataclass(frozen=True, slots=True)
class BalanceLine:
    """The free balance of a node's account before and after, in micro-tokens.

    Attributes:
        node: its name.
        account: its account.
        stake: what is bonded beside the balance.
        before: in the genesis; 0 for a node that came later.
        after: at the common height.
        earned: all of its income: as a client, as an aggregator, as a computing centre.
        rounds_paid: in how many rounds it was paid as a client.
        worth: the part of `earned` that was paid for what its models were worth.
        why: what it came from, in a few words.
    """

    node: str
    account: str
    stake: Amount
    before: Amount
    after: Amount
    earned: Amount
    rounds_paid: int
    worth: Amount = 0
    why: str = ""


@dataclass(frozen=True, slots=True)
class Report:
    """All about a testnet; turns into JSON as it is.

    Attributes:
        directory: of the testnet.
        chain: name, id, height, head, state root, transactions, supply.
        options: what was asked for.
        checks: in the order in which people read them.
        rounds: the settled ones.
        balances: one a node.
        sites: for a tabular task, each node's evaluation of its final model.
        comparison: the mean over `sites`; None if there are none.
        analysis: the result, if the testnet's task is an analysis.
        screening: the faulty nodes, and any others that the screen objected to.
    """

    directory: str
    chain: dict[str, Any]
    options: dict[str, Any]
    checks: tuple[Check, ...]
    rounds: tuple[RoundLine, ...]
    balances: tuple[BalanceLine, ...]
    sites: Mapping[str, Comparison] = field(default_factory=dict)
    comparison: Comparison | None = None
    analysis: AnalysisInfo | None = None
    screening: tuple[ScreeningLine, ...] = ()

    @property
    def passed(self) -> bool:
        """Whether every check holds."""
        return all(check.ok for check in self.checks)

    def to_json(self) -> dict[str, Any]:
        """What `json.dumps` takes; keys are stable."""
        return {"passed": self.passed, **asdict(self)}


@dataclass(frozen=True, slots=True)
class _Node:
    """One stopped node, opened."""

    name: str
    account: AccountId
    store: ChainStore
    blobs: BlobStore
    journal: Journal


class ReportError(Exception):
    """There is nothing to report on; the message says why."""


def make_report(testnet: Testnet) -> Report:
    """Check a stopped testnet. Imports torch, to aggregate every round again.

    Raises:
        HomeError: a home can't be used.
        InUseError: a node is still running.
        StorageError: the disk is at fault.
        ReportError: the nodes have no blocks.
    """
    with ExitStack() as stack:
        nodes = tuple(_open(home, stack) for home in testnet.homes)
        height = min(node.store.tip().height for node in nodes)
        if height == 0:
            behind = next(node.name for node in nodes if node.store.tip().height == 0)
            raise ReportError(
                f"{behind} has no blocks: see its log with `bflnode testnet logs {shlex.quote(str(testnet.directory))}`"
            )
        return _Reporter(testnet, nodes, height).report()


def _open(home: Home, stack: ExitStack) -> _Node:
    try:
        stack.enter_context(HomeLock(home.require().root))
    except InUseError as error:
        remedy = f"stop the nodes with `bflnode testnet down {shlex.quote(str(home.root.parent))}`"
        raise InUseError(home.root, f"this home is in use by {error.holder}", remedy, error.holder) from error
    account = home.load_account()
    store = stack.enter_context(open_store(home))
    return _Node(home.root.name, account, store, BlobStore(home.blobs), Journal(home.rounds))


class _AllModels(BlobStore):
    """The files of one node, and of the others where it lacks one, since it was down in that learning round."""

    def __init__(self, first: BlobStore, others: Sequence[BlobStore]) -> None:
        super().__init__(first.root, is_shared=True)
        self._others = others

    def path(self, blob: BlobId) -> Path:
        """The file of a blob, whoever has it."""
        other = None if self.has(blob) else next((store for store in self._others if store.has(blob)), None)
        return super().path(blob) if other is None else other.path(blob)


class _Reporter:
    """Reads the opened nodes up to a height that all of them have.

    What all nodes agree on is read from the one with most models, the one that was down least.
    """

    def __init__(self, testnet: Testnet, nodes: Sequence[_Node], height: int) -> None:
        self._testnet = testnet
        self._nodes = nodes
        self._height = height
        self._first = max(nodes, key=lambda node: len(node.blobs.list()))
        self._reference = self._first.store
        self._genesis = self._reference.genesis
        self._names = {node.account: node.name for node in nodes}
        self._state = self._reference.history(self._reference.load_state())
        # The reference may be some blocks ahead of the others.
        self._settled = tuple(record for _, record in SETTLED.scan(self._state) if record.height <= height)

    def report(self) -> Report:
        header = self._reference.header(self._height)
        transactions, supply = self._check_supply()
        sites, result = self._final_comparisons(), self._analysis()
        return Report(
            directory=str(self._testnet.directory),
            chain={
                "name": self._genesis.name,
                "id": self._genesis.chain_id.hex(),
                "height": self._height,
                "head": header.id.hex(),
                "state_root": header.state_root.hex(),
                "transactions": transactions,
                "supply": self._genesis.supply,
                "nodes": len(self._nodes),
                "privacy": founding_privacy_text(self._genesis),
                **self._model_facts(),
            },
            options=asdict(self._testnet.options),
            checks=(
                self._check_rounds(),
                self._check_heads(),
                supply,
                self._check_models(),
                self._check_payouts(),
                self._check_chain(),
                *([] if result is None else [_check_analysis(result)]),
            ),
            rounds=tuple(self._round(record) for record in self._settled),
            balances=tuple(self._balance(node) for node in self._nodes),
            analysis=result,
            screening=screening_lines(self._testnet, self._state, self._settled, self._names),
            sites=sites,
            comparison=mean_comparison(list(sites.values())),
        )

    # Checks

    def _check_rounds(self) -> Check:
        title = "every learning round was aggregated and settled, at every node"
        for node in self._nodes:
            state = node.store.history(node.store.load_state())
            for task in all_tasks(state):
                fault = _unfinished(state, task)
                if fault:
                    return Check("rounds", title, False, f"{node.name}: task {task.specification.name} {fault}")
        void = sum(record.slot.attempt for record in self._settled)
        detail = f"{len(self._settled)} rounds" + (f", {void} void attempts" if void else "")
        if failed := sum(map(has_failed, self._settled)):
            return Check("rounds", "every task finished, at every node", True, f"{detail}, {failed} without a result")
        return Check("rounds", title, True, detail)

    def _check_heads(self) -> Check:
        title = "all nodes have the same head and state root"
        expected = self._reference.header(self._height)
        for node in self._nodes:
            header = node.store.header(self._height)
            if (header.id, header.state_root) != (expected.id, expected.state_root):
                detail = (
                    f"at height {self._height} {self._first.name} has {_short(expected.id)} with root "
                    f"{_short(expected.state_root)}, {node.name} {_short(header.id)} with {_short(header.state_root)}"
                )
                return Check("heads", title, False, detail)
        found = f"{len(self._nodes)} nodes at height {self._height}: {_short(expected.id)}"
        return Check("heads", title, True, f"{found}, root {_short(expected.state_root)}")

    def _check_supply(self) -> tuple[int, Check]:
        """Execute all blocks and add up all tokens but those that decisions minted; also the number of transactions."""
        title = "the token supply is constant"
        supply, transactions = self._genesis.supply, 0
        try:
            for height, tree, count in self._states():
                transactions += count
                found = tokens_in(tree) - governance(tree).minted
                if found != supply:
                    detail = f"{found} micro-tokens at height {height}, not {supply}"
                    return transactions, Check("supply", title, False, detail)
        except Rejection as rejection:
            return transactions, Check("supply", title, False, f"a block cannot be executed: {rejection}")
        return transactions, Check("supply", title, True, f"{supply} micro-tokens at each of {self._height} heights")

    def _states(self) -> Iterator[tuple[int, StateTree, int]]:
        """The state after each block, executed anew from the genesis."""
        tree, parent = genesis_state(self._genesis), None
        for block in self._reference.blocks(1, self._height + 1):
            tree.apply(validate_block(self._genesis, tree, parent, block).changes)
            parent = block.header
            yield block.height, tree, len(block.transactions)

    def _check_models(self) -> Check:
        title = "every paid client's stored model matches its commitment"
        count = 0
        for record in self._settled:
            for client in _paid(record):
                fault = self._model_fault(record, client)
                if fault:
                    name = self._name(client.account)
                    return Check("models", title, False, f"{name}, round {record.slot.number}: {fault}")
                count += 1
        return Check("models", title, count > 0, f"{count} models" if count else "nobody was paid")

    def _model_fault(self, record: SettledRound, client: SettledClient) -> str:
        if client.committed is None or client.revealed is None:
            return "paid without a COMMIT or REVEAL"
        revealed = client.revealed
        chain_id = self._genesis.chain_id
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
        holders = [node for node in self._nodes if node.account == client.account] or self._nodes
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
        by = "terms" if any(is_by_worth(task.terms) for task in all_tasks(self._state)) else "cluster size"
        title = f"every round paid exactly its reward, by {by}"
        for record in self._settled:
            task = TASKS.get(self._state, record.slot.task)
            assert task is not None, "a settled learning round has a task"
            fault = payout_fault(record, task.specification, task.terms)
            if fault:
                return Check("payouts", title, False, f"round {record.slot.number}: {fault}")
        for task in all_tasks(self._state):
            fault = values_fault(self._state, task)
            if fault:
                return Check("payouts", title, False, f"contributions to {task.specification.name}: {fault}")
        total = sum(record.reward for record in self._settled)
        return Check("payouts", title, True, f"{total} micro-tokens in {len(self._settled)} rounds")

    def _check_chain(self) -> Check:
        title = "the chain re-executes from genesis to the same roots, clusters, models and payouts"
        models = _AllModels(self._first.blobs, [node.blobs for node in self._nodes])
        found = verify_chain(self._reference, models, reexecute=True)
        if found.fault is not None:
            fault = found.fault
            where = f"block {fault.height}, {fault.check}/{fault.rule}, {fault.subject}"
            return Check("chain", title, False, f"{where}: expected {fault.expected}, got {fault.got}")
        settled = sum(task.settled for task in found.reexecution)
        again = sum(task.reexecuted for task in found.reexecution)
        executed = f"{found.verified} blocks, {found.transactions} transactions"
        detail = f"{executed}, {again} of {settled} aggregations computed again"
        return Check("chain", title, again == settled and settled > 0, detail)

    # Figures

    @property
    def _honest(self) -> list[_Node]:
        return [node for node in self._nodes if node.name not in faulty_names(self._testnet)]

    def _model_facts(self) -> dict[str, Any]:
        first = all_tasks(self._state)[0]
        model = next(filter(None, (known_model(node.blobs, first) for node in self._nodes)), None)
        options_suffice = profile_of(first).has_clusters and optimiser_of(first.terms) is None
        return {
            "model": first.specification.architecture if model is None else model.label,
            **report_keys(first),
            "selection": selection_json(self._state, first),
            "remarks": task_remarks(self._state, first),
            "strategy": "" if options_suffice else strategy_text(first),
            "privacy_note": "" if model is None else privacy_note(first.terms, model.manifest),
        }

    def _analysis(self) -> AnalysisInfo | None:
        task, node = all_tasks(self._state)[0], self._first
        if profile_of(task).has_model:
            return None
        return analysis(
            Inspector(Sources(node.store, self._state, node.blobs, node.journal, node.account)), task.id.hex()
        )

    def _final_comparisons(self) -> dict[str, Comparison]:
        first = all_tasks(self._state)[0]
        last = first.id.hex(), settled_rounds(self._state, first)
        return {
            node.name: entry.comparison
            for node in self._honest
            for entry in node.journal.entries()
            if entry.comparison is not None and (entry.task, entry.number) == last
        }

    def _packer(self, record: SettledRound) -> str:
        """Who proposed the block with the aggregation; where every attempt was void, the one that ended the last."""
        found = None if record.aggregation is None else self._reference.transaction(record.aggregation.transaction)
        return self._name(self._reference.header(record.height if found is None else found.height).proposer)

    def _round(self, record: SettledRound) -> RoundLine:
        aggregation = record.aggregation
        labels = aggregation.labels if aggregation is not None else ()
        entries = [entry for node in self._honest for entry in node.journal.entries() if _is_of(entry, record)]
        return RoundLine(
            number=record.slot.number,
            attempt=record.slot.attempt,
            height=record.height,
            packer=self._packer(record),
            aggregator=None if aggregation is None else self._name(aggregation.aggregator),
            clients=len(record.clients),
            clusters=tuple(labels.count(label) for label in range(max(labels, default=-1) + 1)),
            received_accuracy=_mean([entry.received_accuracy for entry in entries]),
            post_accuracy=_mean([entry.post_accuracy for entry in entries]),
            control_accuracy=_mean([entry.control_accuracy for entry in entries]),
            global_accuracy=_mean([entry.global_accuracy for entry in entries]),
            loss=_mean([entry.loss for entry in entries]),
            training_s=_mean([entry.training_s for entry in entries]),
            seconds=(record.settled_header_ms - record.opened_header_ms) / 1000,
            reward=record.reward,
            aggregator_income=record.aggregator_income,
            payments=tuple(self._payment(client) for client in record.clients),
            measured={name: means_of([*filter(None, (getattr(own, name) for own in entries))]) for name in EVALUATIONS},
            metrics={stage: means for stage in EVALUATIONS if (means := _mean_metrics(entries, stage))},
            is_spoilt=aggregation is not None and has_failed(record),
            comparison=mean_comparison([entry.comparison for entry in entries if entry.comparison is not None]),
        )

    def _payment(self, client: SettledClient) -> Payment:
        return Payment(
            node=self._name(client.account),
            account=account_text(client.account),
            cluster=client.cluster if client.cluster >= 0 else None,
            exclusion=client.exclusion.name.lower(),
            gross=client.gross,
            fee=client.fee,
            net=client.gross - client.fee,
        )

    def _balance(self, node: _Node) -> BalanceLine:
        account = node.account
        before = next((entry.balance for entry in self._genesis.accounts if entry.account == account), 0)
        earnings = earnings_of(self._state, self._settled, account)
        return BalanceLine(
            node=node.name,
            account=account_text(account),
            stake=stake_of(self._state, account).bonded,
            before=before,
            after=self._reference.balance_at(account, self._height),
            earned=earnings.total,
            rounds_paid=earnings.rounds_paid,
            worth=earnings.worth,
            why=earnings.why,
        )

    def _name(self, account: AccountId) -> str:
        return self._names.get(account, account.hex()[:SHOWN_DIGITS])


def _check_analysis(result: AnalysisInfo) -> Check:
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
    wrong = first_wrong(due, stated)
    return "" if wrong is None else f"{wrong.name} is {wrong.stated} instead of {wrong.due}"


def _unfinished(state: StateReader, task: Task) -> str:
    """What a task lacks; nothing when it is done. A task on sums may end early, or outlast a failed round."""
    settled = [record for _, record in SETTLED.scan(state, task.id)]
    done = sum(record.aggregation is not None for record in settled)
    may_end_early = task.is_converged or task.best is not None or not profile_of(task).has_clusters
    if task.status is TaskStatus.DONE and (done == task.specification.rounds or may_end_early):
        return ""
    return f"is {task.status.name.lower()} with {done} of {task.specification.rounds} rounds aggregated"


def _paid(record: SettledRound) -> Iterator[SettledClient]:
    included = (record.clients[position] for position in record.included if record.aggregation is not None)
    return chain((one for one in record.clients if one.gross > 0), (one for one in included if one.is_unchanged))


def _is_of(entry: RoundEntry, record: SettledRound) -> bool:
    slot = record.slot
    return (entry.task, entry.number, entry.attempt) == (slot.task.hex(), slot.number, slot.attempt)


def _mean_metrics(entries: Sequence[RoundEntry], stage: str) -> Metrics:
    reported = [entry.metrics.get(stage, {}) for entry in entries]
    names = dict.fromkeys(name for metrics in reported for name in metrics)
    return {name: fmean(metrics[name] for metrics in reported if name in metrics) for name in names}


def _mean(values: Sequence[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return fmean(known) if known else None


def _short(identifier: bytes) -> str:
    return identifier.hex()[:SHOWN_DIGITS]


def main(arguments: Sequence[str]) -> int:
    """Entry of the launcher: `DIR FILE`; writes the report as JSON. A launcher's child has torch already."""
    directory, target = arguments
    report = make_report(load_testnet(Path(directory)))
    Path(target).write_text(json.dumps(report.to_json()), encoding="utf-8")
    return 0
