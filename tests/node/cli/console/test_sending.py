"""Repeating a payment after a time-out pays once; repeating a confirmed one pays again."""

import time
from dataclasses import replace

import pytest

from bflnode.consensus.chain.transaction import TaskPublish, Transaction, Transfer
from bflnode.node.api.errors import RpcError
from bflnode.node.chain.unconfirmed import attempts_at, has_body, unconfirmed_payments
from bflnode.node.cli.console import sending
from bflnode.node.cli.console.options import CommandError
from bflnode.node.config.home import make_home
from bflnode.node.rpc.server import NOT_FOUND
from tests.consensus.economy.contract_harness import ORDER, TERMS

CHAIN, TRANSFER = "00" * 32, Transfer(bytes(32), 5)


class Node:
    """The RPC of a node that makes a block after each look at a transaction."""

    def __init__(self, home):
        self.home, self.time_ms, self.waiting, self.included = home, 0, [], []

    def status(self):
        return {"chain_id": CHAIN, "head_time_ms": self.time_ms}

    def broadcast_tx(self, transaction):
        self.waiting.append(Transaction.from_bytes(bytes.fromhex(transaction), max_bytes=1000).id.hex())
        return {"id": self.waiting[-1], "status": "waiting"}

    def make_block(self):
        self.included, self.waiting = self.included + self.waiting, []

    def tx(self, reference):
        if reference not in self.waiting + self.included:
            raise RpcError(NOT_FOUND, "unknown")
        status = "included" if reference in self.included else "waiting"
        self.make_block()
        return {"id": reference, "status": status, "height": 1, "obstacle": None}

    def pay(self, wait=True, is_new=False):
        own = {"nonce": len(self.included), "next_nonce": len(self.included + self.waiting)}
        return sending.send(self, self.home, TRANSFER, own, wait=wait, is_new=is_new)["id"]


@pytest.fixture
def node(tmp_path, monkeypatch):
    """A node after a transfer that timed out."""
    made = Node(make_home(tmp_path / "home"))
    monkeypatch.setattr("bflnode.node.actions.sending.POLL_S", 0)
    with monkeypatch.context() as patch:
        patch.setattr(sending, "WAIT_S", 0)
        with pytest.raises(CommandError, match="still pending"):
            made.pay()
    return made


@pytest.mark.parametrize("meanwhile", [lambda _: None, Node.make_block, lambda node: node.waiting.clear()])
def test_only_a_confirmed_payment_is_made_again(node, meanwhile):
    (first,) = node.waiting
    meanwhile(node)
    assert (node.pay(), node.included) == (first, [first])
    assert [first, node.pay(), node.pay(wait=False), node.pay()] == node.included


@pytest.mark.parametrize("wait", [True, False])
def test_a_retry_years_later_says_when_the_payment_was_sent(node, wait):
    node.make_block()
    node.time_ms, own = 2**45, {"nonce": 1, "next_nonce": 1}
    retried, following = (sending.send(node, node.home, TRANSFER, own, wait=wait) for _ in range(2))
    assert (retried["is_resumed"], following["is_resumed"], "sent_ms" in following) == (True, False, False)
    assert retried["sent_ms"] / 1000 == pytest.approx(time.time(), abs=300)


def test_a_new_payment_leaves_an_equal_one_unconfirmed(node):
    second, first = node.pay(is_new=True), node.pay()
    assert node.included == [first, second]


def test_a_new_payment_that_times_out_is_resumed_first(node, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sending, "WAIT_S", 0)
        for _ in range(3):
            with pytest.raises(CommandError, match="repeat the command without --new"):
                node.pay(is_new=True)
    assert [node.pay() for _ in range(4)] == node.included[::-1]


def test_an_expired_payment_is_signed_again(node):
    first, node.time_ms = node.waiting.pop(), 2**45
    assert node.pay() != first


def test_a_command_that_is_still_running_is_not_resumed(node):
    with attempts_at(node.home, CHAIN, TRANSFER):
        node.pay()
    assert len(node.included) == 2


def test_a_command_that_failed_before_signing_leaves_no_unconfirmed_payment(node):
    other = Transfer(bytes(32), 6)
    with attempts_at(node.home, CHAIN, other):
        pass
    assert [has_body(TRANSFER, one) for one in unconfirmed_payments(node.home, CHAIN)] == [True]


def test_a_task_whose_validation_set_is_sealed_anew_is_resumed(node, monkeypatch):
    first, again, other = (
        TaskPublish(replace(ORDER, validation_set=key * 32, rounds=rounds), replace(TERMS, seal=key * 32))
        for key, rounds in ((b"a", 2), (b"b", 2), (b"b", 3))
    )
    own = {"nonce": 0, "next_nonce": 1}
    with monkeypatch.context() as patch:
        patch.setattr(sending, "WAIT_S", 0)
        with pytest.raises(CommandError, match="still pending"):
            sending.send(node, node.home, first, own, wait=True)
    sent = node.waiting[-1]

    unconfirmed = list(unconfirmed_payments(node.home, CHAIN))
    assert [any(has_body(body, one) for one in unconfirmed) for body in (again, other)] == [True, False]
    assert sending.send(node, node.home, again, own, wait=True)["id"] == sent
