"""Contracts that have learned, put into a state as their learning rounds would have left them."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from bflnode.consensus.chain.task import (
    Aggregation,
    Exclusion,
    Participant,
    Revealed,
    SettledClient,
    SettledRound,
    Task,
    TaskStatus,
)
from bflnode.consensus.chain.terms import SHAPLEY_TERMS, Terms
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import AccountId, Hash, TransactionId
from bflnode.consensus.economy.scheduling import enter_task
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, TASKS, participant_key, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import BlockContext, Workspace
from tests.consensus.harness import blob
from tests.consensus.setups import MODEL_BYTES, START_MS, Setup, make_keys, make_setup

QUICK_TERMS = replace(SHAPLEY_TERMS, unseal_ms=60_000, value_ms=20_000, judge_ms=10_000)
"""Paid by worth, valued within minutes."""


def make_work(setup: Setup | None = None, reader: StateReader | None = None, after_ms: int = 0) -> Workspace:
    """A block on a state, by default on that of a genesis."""
    setup = setup or make_setup()
    keys = make_keys(setup.actors)
    genesis = setup.genesis(keys)
    context = BlockContext(height=1, round=0, time_ms=START_MS + after_ms, proposer=keys[0].account)
    return Workspace(genesis, context, genesis_state(genesis) if reader is None else reader)


def put_ended(
    work: Workspace,
    rounds: Sequence[Collection[int]],
    *,
    terms: Terms = QUICK_TERMS,
    number: int = 0,
    faults: Sequence[int] = (),
    reserved: int = 0,
) -> Task:
    """A contract with these learning rounds: who was included in each, by position among the genesis' accounts.

    Args:
        work: of the block that ends it.
        rounds: all settled and paid.
        terms: of the contract.
        number: tells it from others.
        faults: who broke a commitment, once for each time.
        reserved: what it holds, out of the escrow of the genesis' task.
    """
    accounts = [entry.account for entry in work.genesis.accounts]
    first = next(task for _, task in TASKS.scan(work.view) if task.terms is None)
    specification = replace(first.specification, rounds=max(1, len(rounds)), validation_set=blob("sealed"))
    task = replace(
        first,
        id=Hash(blob("contract", number)),
        number=100 + number,
        specification=specification,
        terms=terms,
        status=TaskStatus.RUNNING,
        escrow=reserved,
        reserved=reserved,
        round=max(1, len(rounds)),
    )
    work.put_task(replace(first, escrow=first.escrow - reserved))
    enter_task(work, task)
    work.put_task(task)
    for index, included in enumerate(rounds, start=1):
        record = make_settled(Slot(task.id, index, 0), accounts, sorted(included))
        SETTLED.put(work.view, settled_key(task.id, index), record)
    for position, account in enumerate(accounts):
        count = sum(position in included for included in rounds)
        participant = Participant(
            account=account,
            samples=100,
            histogram=(50, 50),
            data_commitment=Hash(bytes(32)),
            base=specification.initial_model,
            misses=0,
            is_leaving=False,
            reputation=count - faults.count(position),
            included=count,
        )
        PARTICIPANTS.put(work.view, participant_key(task.id, account), participant)
    return task


def make_settled(slot: Slot, accounts: Sequence[AccountId], included: Sequence[int]) -> SettledRound:
    """A settled learning round of these clients, in one cluster."""
    transaction = TransactionId(bytes(32))
    clients = tuple(
        SettledClient(
            account=account,
            exclusion=Exclusion.NONE if position in included else Exclusion.NO_COMMIT,
            samples=100,
            classes=b"\3",
            base=blob("output", slot.number - 1),
            committed=None,
            revealed=Revealed(blob("model", position, slot.number), MODEL_BYTES, Hash(bytes(32)), transaction),
            cluster=0 if position in included else -1,
            gross=0,
            fee=0,
            balance_before=0,
        )
        for position, account in enumerate(accounts)
    )
    return SettledRound(
        slot=slot,
        height=1,
        opened_height=1,
        opened_header_ms=START_MS,
        settled_header_ms=START_MS,
        clients=clients,
        included=tuple(included),
        probe_seed=Hash(bytes(32)),
        aggregation=Aggregation(
            transaction=transaction,
            aggregator=accounts[0],
            triangle=b"",
            outputs=(blob("output", slot.number),),
            opening=None,
            labels=(0,) * len(included),
            centroids=(0,),
        ),
        attestations=(),
        reward=0,
        aggregator_income=0,
        aggregator_balance_before=0,
    )
