"""Networks of ordinary people: clocks that are wrong and corrected, slow uplinks with full blocks, far validators.

Blocks go on whenever more than two thirds of the stake are there and talk, and nobody who is there is jailed. The
parameters are a new network's.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.block import MAX_BLOCK_BYTES, ProposalMessage
from bflnode.consensus.chain.genesis import default_parameters
from bflnode.consensus.chain.transaction import Transaction, Transfer, sign_transaction
from bflnode.consensus.state.tables import current_attendance, stake_of

from . import simulated_node
from .network import Message
from .scripts import KEYS, four, played
from .surroundings import Clock
from .world import Setting, World, validator_keys

HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def _ordinary_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulated_node, "BUILD_MS", default_parameters().block_interval_ms)


def ordinary(*, jail_ms: int = 600_000, **changes: Any) -> Setting:
    """Four validators with the parameters of a new network, and what is changed."""
    return four(parameters=replace(default_parameters(), jail_ms=jail_ms), **changes)


@contextmanager
def running(setting: Setting, delay_ms: Callable[[int, int, Message], int] = lambda *_: 10) -> Iterator[World]:
    """The validators of a network whose messages take as long as is said."""
    with played(setting) as world:
        arrive = world.network._arrive
        world.around.numbers = tuple(range(len(setting.keys)))

        def send(sender: int, receiver: int, message: Message) -> None:
            world.scheduler.after(delay_ms(sender, receiver, message), lambda: arrive(sender, receiver, message))

        world.network.send = send
        for number in world.around.numbers:
            world.nodes[number].boot()
        yield world


def heights(world: World) -> list[int]:
    return [world.nodes[number].chain.height for number in world.around.numbers]


def transact_every(world: World, interval_ms: int) -> None:
    """One client keeps the chain busy: it sends its next transfer when the last one is in a block."""
    [client] = world.setting.clients
    sent: list[Transaction] = []

    def transact() -> None:
        if not sent or world.nodes[0].chain.contains(sent[-1].id):
            body = Transfer(KEYS[0].account, 1)
            sent.append(sign_transaction(client, world.oracle.chain_id, body, nonce=len(sent)))
            world.submit(0, sent[-1])
        world.scheduler.after(interval_ms, transact)

    transact()


def test_blocks_go_on_when_clocks_that_were_an_hour_ahead_are_corrected() -> None:
    clocks = {number: Clock(skew_ms=HOUR_MS + 100 * number) for number in range(4)}
    with running(ordinary(clocks=clocks, clients=validator_keys(1, "client"))) as world:
        transact_every(world, 1_000)
        world.run(10_000)
        before = min(heights(world))
        for clock in clocks.values():
            clock.skew_ms -= HOUR_MS
        header = world.nodes[0].chain.point.parent
        assert header is not None
        world.run(60_000)
        now = world.nodes[0].chain.point.parent
        assert now is not None
        assert min(heights(world)) >= before + 50
        assert 20_000 < now.time_ms - header.time_ms < 35_000, "the chain's time goes on at half speed"


@pytest.mark.slow
def test_blocks_go_on_where_half_of_the_clocks_are_an_hour_ahead_of_the_others() -> None:
    """The first block takes a minute, until a round's tolerance reaches over the hour; then all follow its time."""
    clocks = {number: Clock(skew_ms=HOUR_MS) for number in (0, 1)}
    with running(ordinary(clocks=clocks, clients=validator_keys(1, "client"))) as world:
        transact_every(world, 1_000)
        world.run(90_000)
        before = min(heights(world))
        assert before > 0
        world.run(60_000)
        assert min(heights(world)) > before + 20


@pytest.mark.parametrize("skew_ms", [0, 65_000, HOUR_MS])
def test_an_idle_network_makes_a_block_each_minute_whatever_one_clock_shows(skew_ms: int) -> None:
    with running(ordinary(clocks={2: Clock(skew_ms=skew_ms)})) as world:
        world.run(60_000)
        before = heights(world)[0]
        world.run(300_000)
        assert heights(world)[0] - before == 5


@pytest.mark.slow
def test_a_full_block_on_slow_uplinks_is_followed_by_one_that_is_small_enough() -> None:
    """2 Mbit/s to 39 peers: 400 transfers are nine seconds on their way, longer than a round."""
    clients = validator_keys(32, "client")

    def delay_ms(_: int, __: int, message: Message) -> int:
        return len(message.block.encoded) * 39 * 8 // 2_000 if isinstance(message, ProposalMessage) else 20

    with running(ordinary(clients=clients, queue=()), delay_ms) as world:
        for nonce in range(400):
            body, key = Transfer(KEYS[0].account, 1), clients[nonce % 32]
            transfer = sign_transaction(key, world.oracle.chain_id, body, nonce=nonce // 32)
            for number in range(4):
                world.nodes[number]._mempool.add(transfer)
        for number in range(4):
            world.nodes[number]._wake()
        world.run(60_000, lambda: not any(len(world.nodes[number]._mempool) for number in range(4)))
        assert not any(len(world.nodes[number]._mempool) for number in range(4))
        sizes = [len(decided.block.encoded) for decided in world.oracle.decided.values()]
        assert max(sizes) < MAX_BLOCK_BYTES / 10


@pytest.mark.parametrize("is_there", [True, False])
@pytest.mark.slow
def test_a_validator_across_an_ocean_counts_as_present_and_a_dead_one_does_not(is_there: bool) -> None:
    """Its precommits come when the next blocks are made already, so now and then one waits for them."""
    far = 3

    def delay_ms(sender: int, receiver: int, _: Message) -> int:
        return 150 if far in (sender, receiver) else 10

    with running(ordinary(jail_ms=15_000, clients=validator_keys(1, "client")), delay_ms) as world:
        if not is_there:
            world.nodes[far].crash()
        transact_every(world, 100)
        world.run(30_000)
        state = world.nodes[0].chain.tree
        [member] = [one for one in current_attendance(state).members if one.account == KEYS[far].account]
        assert (member.away_ms < 15_000) is is_there
        assert stake_of(state, member.account).jailed_until_ms is None, "three validators tolerate no outage"
        assert heights(world)[0] > 110
