"""Duties are started, dropped and repeated as the state asks, and no failure of one ends the node."""

import logging
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.task import Phase, SettledClient
from bflnode.consensus.chain.transaction import Commit, Reveal
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.rounds.duties import Duty, RevealModel, Train
from bflnode.consensus.state.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.node.duties import runner as limits
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.runtime.node import Node
from bflnode.node.sync import block_sync
from bflnode.node.workers.handle import WorkerError
from bflnode.storage.errors import MissingError
from tests.node.bft.test_transaction_relay import transfer
from tests.node.networks import eventually
from tests.node.nodes import (
    going,
    learning_round,
    let_pass,
    opened,
    running,
    settled_rounds,
    small_network,
    until,
    until_done,
)


def fail_first(node: Node, monkeypatch: pytest.MonkeyPatch, failure: Exception, times: int) -> Callable[[], int]:
    """Let the first trainings fail; returns how often training was tried."""
    work, tried = node.duty_runner._work, 0
    train = work.train

    async def failing(duty: Train, last: SettledClient | None) -> Commit:
        nonlocal tried
        tried += 1
        if tried <= times:
            raise failure
        return await train(duty, last)

    monkeypatch.setattr(work, "train", failing)
    return lambda: tried


async def go_on_without(absent: Node, nodes: Sequence[Node], monkeypatch: pytest.MonkeyPatch) -> None:
    """Wait until all others have committed, and let the deadline pass."""

    def committed() -> int:
        current = learning_round(absent)
        return 0 if current is None else sum(client.committed is not None for client in current.clients)

    def is_over() -> bool:
        current = learning_round(absent)
        return current is None or current.phase is not Phase.COMMIT

    await until(absent, lambda: committed() == len(nodes) - 1)
    await let_pass(nodes, monkeypatch, is_over)


@pytest.mark.parametrize("failure", [WorkerError("killed"), MissingError(Path("/blob"), "not here", "Fetch it")])
async def test_a_duty_that_failed_is_done_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: Exception
) -> None:
    monkeypatch.setattr(limits, "RETRY_S", 0.05)
    net = small_network(tmp_path, validators=1)
    async with opened(net.homes) as [node]:
        tried = fail_first(node, monkeypatch, failure, times=2)
        async with going([node]):
            await until_done([node])
        assert tried() == 3
        assert settled_rounds(node)[0].included == (0,)


async def test_a_duty_takes_no_nonce_from_what_the_accounts_owner_has_sent(tmp_path: Path) -> None:
    """Of a payment and a registration with the same one whichever came second was void."""
    async with running(small_network(tmp_path, validators=1).homes) as [node]:
        sent = transfer(node)
        node.relay.submit(sent)
        signed = await node.duty_runner._sign(sent.body)
        assert signed.nonce > sent.nonce
        assert node.mempool.was_included(sent.id)


@pytest.mark.slow
async def test_a_duty_that_cannot_be_fulfilled_is_not_tried_again_and_the_node_lives(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    net = small_network(tmp_path, validators=4)
    async with opened(net.homes) as nodes:
        tried = fail_first(nodes[0], monkeypatch, CannotFulfilError("no data fits"), times=99)
        async with going(nodes):
            await go_on_without(nodes[0], nodes, monkeypatch)
            await until_done(nodes)
        assert tried() == 1
        assert "Train: no data fits" in caplog.text
        assert len(settled_rounds(nodes[0])[0].included) == 3


@pytest.mark.slow
async def test_a_duty_that_the_state_no_longer_asks_for_is_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    net = small_network(tmp_path, validators=4)
    async with opened(net.homes) as nodes:
        dropped = trio.Event()

        async def slow(duty: Duty, last: SettledClient | None) -> Commit:
            try:
                await trio.sleep_forever()
            finally:
                dropped.set()
            raise AssertionError

        monkeypatch.setattr(nodes[0].duty_runner._work, "train", slow)
        async with going(nodes):
            await go_on_without(nodes[0], nodes, monkeypatch)
            await dropped.wait()
            await eventually(lambda: "Train" not in nodes[0].duty_runner.activity)


@pytest.mark.slow
async def test_a_node_that_catches_up_trains_for_no_learning_round_that_is_long_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(block_sync, "FAR_BLOCKS", 0)
    net = small_network(tmp_path, validators=4, rounds=3)
    loser, *others = net.homes
    async with running(others) as nodes:
        async with running([loser]) as [node]:
            await until_done([node])
        shutil.rmtree(loser.chain)
        async with opened([loser]) as [node]:
            tried = fail_first(node, monkeypatch, CannotFulfilError("it is over"), times=99)
            async with going([node]):
                await until_done([node, *nodes])
        assert tried() == 0

        # A backup that is only a few rounds old: the node begins the duties of each block, but lacks their models.
        monkeypatch.setattr(block_sync, "FAR_BLOCKS", 1000)
        shutil.rmtree(loser.chain)
        shutil.rmtree(loser.rounds)
        caplog.clear()
        async with running([loser]) as [node]:
            await until_done([node, *nodes])
    assert "RevealModel" not in caplog.text


async def test_a_refused_transaction_is_made_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its first REVEAL opens another commitment than its own."""
    monkeypatch.setattr(limits, "RETRY_S", 0.05)
    net = small_network(tmp_path, validators=1)
    async with opened(net.homes) as [node]:
        work, tried = node.duty_runner._work, 0
        reveal = work.reveal

        async def confused(duty: RevealModel) -> Reveal:
            nonlocal tried
            tried += 1
            body = await reveal(duty)
            return Reveal(body.slot, body.model, body.size, Hash(bytes(32))) if tried == 1 else body

        monkeypatch.setattr(work, "reveal", confused)
        async with going([node]):
            await until_done([node])
        assert tried == 2


@pytest.mark.slow
async def test_who_joins_several_tasks_at_once_signs_one_registration_after_the_other(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, limits.__name__)
    async with running(small_network(tmp_path, {}, {}, validators=1).homes) as [node]:
        await until_done([node])
    assert "refused" not in caplog.text


async def test_a_node_that_does_not_train_owes_nothing_as_a_client(tmp_path: Path) -> None:
    net = small_network(tmp_path, validators=4)
    async with opened(net.homes[:1], training={"enabled": False}) as [idle], running(net.homes[1:]) as others:
        async with going([idle]):
            await until(others[0], lambda: all_tasks(others[0].chain.tree)[0].clients == 3)
        task = all_tasks(others[0].chain.tree)[0].id
        assert PARTICIPANTS.get(others[0].chain.tree, participant_key(task, idle.key.account)) is None
