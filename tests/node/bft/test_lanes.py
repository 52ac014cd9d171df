"""Users' transactions never take the place of a round's: in the mempool, in a block, in a message or in a queue."""

from contextlib import suppress

import pytest

from bflnode.consensus.chain.transaction import TaskLeave, Transaction, Transfer, sign_transaction
from bflnode.consensus.codec.rejection import Premature, Reason
from bflnode.consensus.codec.types import AccountId, Hash, Signature
from bflnode.node.bft import mempool as limits
from bflnode.node.bft.mempool import Mempool, NoRoomError, by_priority
from bflnode.node.bft.transaction_relay import _fitting
from bflnode.node.p2p.messages import MAX_BATCH, MAX_PUSH_BYTES, TRANSACTIONS, Batch
from bflnode.node.p2p.transport.streams import MAX_QUEUED_PUSHES
from tests.node.bft import test_transaction_relay as relay
from tests.node.bft.test_mempool import CHAIN, KEY, World, aggregate, transfer
from tests.node.networks import eventually
from tests.node.nodes import opened, running, small_network, until_done
from tests.node.strangers import stranger_of


def payments(count):
    senders = (AccountId(number.to_bytes(32, "big")) for number in range(count))
    return [Transaction(sender, 0, 0, 0, Transfer(sender, 1), Signature(bytes(64))) for sender in senders]


def test_transfers_behind_a_lost_nonce_leave_room_for_the_senders_duties():
    world = World()
    for nonce in range(1, limits.MAX_PER_SENDER + 1):
        world.pool.add(transfer(nonce))
    assert world.pool.add(aggregate(10, 1))
    assert world.pool.add(sign_transaction(KEY, CHAIN, TaskLeave(Hash(bytes(32)))))
    with pytest.raises(NoRoomError):
        world.pool.add(transfer(limits.MAX_PER_SENDER + 1))


@pytest.mark.parametrize(("limit", "is_early"), [("MAX_WAITING", False), ("MAX_EARLY", True)])
def test_a_pool_that_is_full_of_payments_takes_duties_within_their_own_limit(monkeypatch, limit, is_early):
    def check(_):
        if is_early:
            raise Premature(Reason.WRONG_NONCE)

    monkeypatch.setattr(limits, limit, 2)
    pool, duties = Mempool(check, lambda _: True, lambda: 0.0), [aggregate(10, number) for number in (1, 2, 3)]
    for transaction in (*payments(2), *map(transfer, range(limits.MAX_PER_SENDER)), *duties):
        with suppress(NoRoomError):
            pool.add(transaction)
    assert pool.candidates() == (*payments(2), *duties[:2])
    pool.settle(duties[:1])
    assert pool.add(duties[2])


def test_a_rounds_transactions_come_first_and_nonces_keep_their_order():
    leave, duty = sign_transaction(KEY, CHAIN, TaskLeave(Hash(bytes(32)))), aggregate(10, 1)
    assert by_priority([transfer(0), leave, transfer(1), duty]) == [duty, transfer(0), leave, transfer(1)]
    assert _fitting([*payments(MAX_BATCH), duty])[0] == duty


async def test_a_congested_peer_is_pushed_only_duties(tmp_path, monkeypatch):
    homes = small_network(tmp_path, validators=1).homes[:1]
    async with opened(homes, training={"enabled": False}) as [node], stranger_of(node) as stranger:
        peer, duty = stranger.network.peer_id, aggregate(10, 1)
        await eventually(lambda: node.network.is_connected(peer))
        monkeypatch.setattr(node.relays, "next_hops", lambda _: (peer,))
        monkeypatch.setattr(node.chain, "check", lambda *_: None)
        for transaction in (*payments(MAX_QUEUED_PUSHES), duty):  # the writer gets no turn meanwhile
            node.relay.submit(transaction)
        queued = node.network._sessions[peer]._outboxes[TRANSACTIONS]._frames
        assert Batch.from_bytes(queued[-1], max_bytes=MAX_PUSH_BYTES).transactions == (duty,)
        assert len(queued) == MAX_QUEUED_PUSHES // 4 + 1


@pytest.mark.slow
async def test_rounds_settle_while_a_sites_transfers_wait_behind_a_lost_nonce(tmp_path):
    async with running(small_network(tmp_path, validators=1, rounds=2).homes) as [node]:
        for gap in range(limits.MAX_PER_SENDER):
            node.relay.submit(relay.transfer(node, 100 + gap))
        await until_done([node])
        assert [entry.number for entry in node.journal.entries()] == [1, 2]
        assert sum(isinstance(one.body, Transfer) for one in node.mempool.candidates()) == limits.MAX_PER_SENDER


@pytest.mark.slow
async def test_a_full_block_has_the_rounds_transactions_before_earlier_transfers(tmp_path, monkeypatch):
    monkeypatch.setattr("bflnode.consensus.ledger.MAX_BLOCK_TRANSACTIONS", 1)
    async with running(small_network(tmp_path, validators=1, rounds=2).homes) as [node]:
        await eventually(node.journal.entries)
        build, has_overtaken = node.chain.build, []

        def recorded_build(*arguments, **options):
            arrived = node.mempool.ready()
            block = build(*arguments, **options)
            if arrived and arrived[0].has_nonce and any(not one.has_nonce for one in arrived):
                has_overtaken.append(not block.transactions[0].has_nonce)
            return block

        submit = node.relay.submit

        def submit_after_a_transfer(transaction):
            submit(relay.transfer(node))
            submit(transaction)

        monkeypatch.setattr(node.chain, "build", recorded_build)
        monkeypatch.setattr(node.relay, "submit", submit_after_a_transfer)
        await until_done([node])
    assert set(has_overtaken) == {True}
