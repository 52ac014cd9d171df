"""Whole nodes for tests: several in one process, on loopback, with real homes, sockets, LevelDB and trainers."""

import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from click.testing import Result

from bflnode.consensus.chain.genesis import format_genesis, task_id
from bflnode.consensus.chain.task import LearningRound, SettledClient, SettledRound, TaskStatus
from bflnode.consensus.chain.transaction import Approval, Body, Transaction, Upgrade, sign_transaction
from bflnode.consensus.codec.types import AccountId, TransactionId
from bflnode.consensus.governance.upgrade import upgrade_payload
from bflnode.consensus.state.tables import ACCOUNTS, SETTLED, TASKS, all_tasks, current_round
from bflnode.node.api.pending.wait import wait_for_work
from bflnode.node.api.pending.work import ALL_WORK, PERSONALISATION
from bflnode.node.api.token import read_token
from bflnode.node.api.wait_types import Kind, PendingWork
from bflnode.node.bft import quorum_wait as gathering
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.daemon import _started, _write_address_file
from bflnode.node.duties.client import training_job
from bflnode.node.rpc import server as rpc
from bflnode.node.runtime.node import Node, open_node
from bflnode.node.support import clock as node_clock
from bflnode.node.testnets.folder import Testnet, TestnetOptions
from bflnode.node.testnets.homes import make_testnet
from bflnode.storage.chain_store import ChainStore
from tests.fork_server import forking
from tests.node.command_line import run
from tests.waiting import DEADLINE_S

GATHERING_S = 0.5
"""How long a node waits for validators that a test has not started."""


def small_network(directory: Path, *more: Mapping[str, Any], **options: Any) -> Testnet:
    """A network's homes: digits, small and quick, without the control model.

    It has one validator. A test of consensus, attestation, sync or failover asks for `validators=4`, the fewest that
    go on without one of them.

    Args:
        directory: where its folder is made.
        more: a task for each, which is learnt after those before it: what its options change.
        options: of the testnet and its first task.
    """
    standard = {"validators": 1, "rounds": 1, "epochs": 1, "samples": 400, "control": False} | options
    testnet = make_testnet(directory / "net", TestnetOptions(**standard))
    if more:
        genesis = testnet.homes[0].load_genesis()
        tasks = list(genesis.tasks)
        for number, changes in enumerate(more, start=1):
            other = make_testnet(directory / f"task{number}", TestnetOptions(**(standard | changes)))
            specification = other.homes[0].load_genesis().tasks[0].specification
            tasks.append(replace(tasks[0], specification=replace(specification, name=f"digits {number}")))
        for home in testnet.homes:
            home.genesis_file.write_text(format_genesis(replace(genesis, tasks=tuple(tasks))))
    return testnet


def _seed_published_tasks(nodes, patch):
    """Order their batches by the task's name. Unlike a founding task's id, theirs depends on the clock."""
    founding = {task_id(*numbered) for node in nodes for numbered in enumerate(node.chain.genesis.tasks)}

    def seeded_job(specification, tools, *, slot, **paths):
        stable_id = slot.task if slot.task in founding else sha256(specification.name.encode()).digest()
        job = training_job(specification, tools, slot=replace(slot, task=stable_id), **paths)
        return replace(job, task=slot.task)

    for module in ("client", "local_baseline"):
        patch.setattr(f"bflnode.node.duties.{module}.training_job", seeded_job)


@asynccontextmanager
async def opened(homes: Sequence[Home], **flags: Any) -> AsyncIterator[list[Node]]:
    """Nodes that are connected but don't do anything yet, except that their trainers start."""
    async with AsyncExitStack() as stack:
        stack.enter_context(forking())
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(gathering, "PATIENCE_S", GATHERING_S)
        nodes = [await stack.enter_async_context(open_node(home, load_configuration(home, flags))) for home in homes]
        _seed_published_tasks(nodes, patch)
        yield nodes


@asynccontextmanager
async def going(nodes: Sequence[Node]) -> AsyncIterator[None]:
    """Let opened nodes run."""
    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(node.run)
        yield
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def running(homes: Sequence[Home], **flags: Any) -> AsyncIterator[list[Node]]:
    """Nodes that run."""
    async with opened(homes, **flags) as nodes, going(nodes):
        yield nodes


async def until(node: Node, condition: Callable[[], bool], patience_s: float = DEADLINE_S) -> None:
    """Wait for a condition on a node's chain."""
    with trio.fail_after(patience_s):
        while not condition():
            await node.chain.changed.wait()


async def until_done(nodes: Sequence[Node], patience_s: float = DEADLINE_S) -> None:
    """Wait until all tasks have ended at all nodes, and their last rounds are personalised.

    Scores and baselines may still be pending: a test that reads them needs `until_scored`.
    """

    def is_done(node: Node) -> bool:
        return all(task.status is TaskStatus.DONE for task in all_tasks(node.chain.tree))

    for node in nodes:
        await until(node, partial(is_done, node), patience_s)
    await until_finished(nodes, [PERSONALISATION], patience_s=patience_s)


async def until_scored(nodes: Sequence[Node], patience_s: float = DEADLINE_S) -> None:
    """`until_done`, and until the sites' journals, baselines and final scores are complete."""
    await until_done(nodes, patience_s)
    await until_finished(nodes, ALL_WORK, patience_s=patience_s)


async def until_finished(
    nodes: Sequence[Node], kinds: Sequence[Kind], task: str = "", patience_s: float = DEADLINE_S
) -> None:
    """Wait for the pending work of a task, by id, or of all. Unlike a user's wait, this starts no deferred baseline."""

    def pending(node: Node) -> PendingWork:
        tasks = [one for one in all_tasks(node.chain.tree) if task in ("", one.id.hex())]
        return {"items": [item for one in tasks for item in node.pending.of(one)], "is_working": True, "progress": None}

    def source(node: Node, *_: object) -> PendingWork:
        trio.from_thread.check_cancelled()
        return trio.from_thread.run_sync(pending, node)

    sources = {str(node.home.root): partial(source, node) for node in nodes}
    with trio.fail_after(patience_s):
        await trio.to_thread.run_sync(wait_for_work, sources, task, kinds, lambda _: None)


async def send(node: Node, body: Body) -> TransactionId:
    """Have a transaction of a node's account included; its id.

    The node itself may take the account's next nonce for what it owes: then another one is signed.
    """
    while True:
        account = ACCOUNTS.get(node.chain.tree, node.key.account)
        assert account is not None
        transaction = sign_transaction(node.key, node.chain.genesis.chain_id, body, nonce=account.nonce)
        node.relay.submit(transaction)
        await until(node, lambda sent=transaction.id: sent not in node.mempool)
        if node.mempool.was_included(transaction.id):
            return transaction.id


async def let_pass(nodes: Sequence[Node], monkeypatch: pytest.MonkeyPatch, condition: Callable[[], bool]) -> None:
    """Have time pass at once, by the clocks of nodes and their chain, to one deadline after the other.

    So nobody waits for a deadline, and it can be one that the slowest machine keeps.
    """
    while not condition():
        height, clock = nodes[0].chain.height, node_clock.time.time_ns
        due_in = [node.consensus.block_clock.work_in_ms(node.chain.next_deadline_ms()) for node in nodes]
        passed_ms = max(1, *due_in)
        later = SimpleNamespace(time_ns=lambda clock=clock, passed_ms=passed_ms: clock() + passed_ms * 10**6)
        monkeypatch.setattr(node_clock, "time", later)
        for node in nodes:
            node.consensus.decided_s -= passed_ms / 1000
            node.consensus.poke()
        await until(nodes[0], lambda height=height: nodes[0].chain.height > height or condition())  # type: ignore[misc]  # a default binds the loop's value


def finish_late(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a node's disk have each block for a while before the node knows."""
    store = node.chain.store

    def extend(run: Any) -> None:
        ChainStore.extend(store, run)
        time.sleep(0.1)

    monkeypatch.setattr(store, "extend", extend)


def bearer(home: Home) -> dict[str, str]:
    """The header with the token of a home whose node has served RPC."""
    return {"authorization": f"Bearer {read_token(home.rpc_token_file)}"}


async def by_command(node: Node, *arguments: object) -> Result:
    """Run a verb against a node of this process."""
    return await by_program(node, lambda: run(*arguments, "--home", node.home.root))


async def by_program(node: Node, program: Callable[[], Any]) -> Any:
    """Call a function in a thread while a node of this process serves RPC."""
    async with trio.open_nursery() as nursery:
        address: str = await nursery.start(rpc.serve, node)
        _write_address_file(node.home, _started(node, address))
        result = await trio.to_thread.run_sync(program)
        nursery.cancel_scope.cancel()
    return result


def upgrade_of(*nodes: Node, edition: int = 2, last_height: int = 100_000) -> Transaction:
    """An UPGRADE that these nodes approve, the first one's transaction."""
    chain_id, payload = nodes[0].chain.genesis.chain_id, upgrade_payload(edition, last_height)
    approvals = [Approval(node.key.account, node.key.sign("upgrade", chain_id, payload)) for node in nodes]
    ascending = tuple(sorted(approvals, key=lambda approval: approval.account))
    return sign_transaction(nodes[0].key, chain_id, Upgrade(edition, last_height, ascending))


def task_status(node: Node) -> TaskStatus:
    return all_tasks(node.chain.tree)[0].status


def learning_round(node: Node) -> LearningRound | None:
    return current_round(node.chain.tree)


def settled_rounds(node: Node, number: int = 0) -> tuple[SettledRound, ...]:
    """The settled learning rounds of a task, in order."""
    task = all_tasks(node.chain.tree)[number].id
    assert TASKS.get(node.chain.tree, task) is not None
    return tuple(settled for _, settled in SETTLED.scan(node.chain.tree, task))


def client_of(settled: SettledRound, account: AccountId) -> SettledClient:
    return next(client for client in settled.clients if client.account == account)


def is_included(settled: SettledRound, account: AccountId) -> bool:
    return any(settled.clients[index].account == account for index in settled.included)
