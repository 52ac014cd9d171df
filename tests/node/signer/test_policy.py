"""What a signer signs: known messages of one chain, votes and proposals once, and no money without a permission."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.block import NIL, Proposal, VoteKind, proposal_payload, vote_payload
from bflnode.consensus.chain.transaction import (
    Action,
    ActionKind,
    Commit,
    Decide,
    Slot,
    TaskRegister,
    Transfer,
    Unbond,
    sign_transaction,
)
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.keys import SecretKey, admission_payload, is_signed, signed_message
from bflnode.consensus.codec.types import BlockId, ChainId, Hash, Signature
from bflnode.consensus.governance.upgrade import upgrade_payload
from bflnode.node.keys.signer_messages import VERSION, Answer, Outcome, Question, Request
from bflnode.node.p2p.messages import hello_payload
from bflnode.node.p2p.transport.network_key import sealed_network_key
from bflnode.node.signer.permissions import Act
from bflnode.node.signer.policy import COMPACT_EVERY, PURPOSES, SigningPolicy
from bflnode.storage.signer_wal import SignerWal
from tests.compat.formats import describe_formats

KEY, OTHER = SecretKey(bytes([7]) * 32), SecretKey(bytes([8]) * 32)
CHAIN, HASH = ChainId(bytes([1]) * 32), Hash(bytes(32))
SOME = BlockId(bytes([5]) * 32)


class Case:
    """A guard on a log, and what is allowed."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "signer.wal"
        self.wal = SignerWal(self.path, KEY, CHAIN)
        self.allowed: set[Act] = set()

    def ask(self, question: Question, name: str, *parts: bytes, chain_id: ChainId = CHAIN) -> Answer:
        guard = SigningPolicy(KEY, CHAIN, self.wal, self.allowed.__contains__)
        return guard.answer(Request(VERSION, question, chain_id, name, parts).to_bytes())

    def sign(self, kind: str, payload: bytes) -> str:
        """Why something isn't signed; empty if it is, and rightly."""
        answer = self.ask(Question.SIGN, kind, payload)
        if answer.outcome is Outcome.REFUSED:
            return answer.content.decode()
        assert is_signed(KEY.account, signed_message(kind, CHAIN, payload), Signature(answer.content))
        return ""

    def vote(self, height: int, block_id: BlockId = SOME, kind: VoteKind = VoteKind.PREVOTE) -> str:
        return self.sign("vote", vote_payload(kind, height, 0, block_id))

    def propose(self, height: int, block_id: BlockId = SOME) -> str:
        return self.sign("proposal", proposal_payload(Proposal(height, 0, -1, block_id, KEY.account, Signature(b""))))


@pytest.fixture
def case(tmp_path: Path) -> Iterator[Case]:
    made = Case(tmp_path)
    yield made
    made.wal.close()


def test_what_was_signed_is_signed_again_and_nothing_else_in_its_place(case: Case) -> None:
    assert [case.propose(3), case.vote(3), case.vote(3)] == ["", "", ""]
    assert "has been signed already" in case.vote(3, NIL)
    assert "has been signed already" in case.propose(3, NIL)
    assert "has been signed already" in case.vote(2)
    case.wal.close()
    case.wal = SignerWal(case.path, KEY, CHAIN)
    assert [case.propose(3), case.vote(3)] == ["", ""]
    assert "has been signed already" in case.vote(3, NIL)
    assert case.vote(3, NIL, VoteKind.PRECOMMIT) == ""


def test_the_log_stays_small(case: Case) -> None:
    guard = SigningPolicy(KEY, CHAIN, case.wal, case.allowed.__contains__)
    sizes = []
    for height in range(1, 4 * COMPACT_EVERY):
        payload = vote_payload(VoteKind.PRECOMMIT, height, 0, SOME)
        guard.answer(Request(VERSION, Question.SIGN, CHAIN, "vote", (payload,)).to_bytes())
        sizes.append(case.path.stat().st_size)
    assert max(sizes) < 1.1 * sizes[COMPACT_EVERY - 2]


def test_a_node_s_own_transactions_need_no_permission_and_money_does(case: Case) -> None:
    def judged(body: object, **changes: object) -> str:
        return case.sign("tx", replace(sign_transaction(KEY, CHAIN, body), **changes).payload)  # type: ignore[arg-type]

    assert judged(Commit(Slot(HASH, 1, 0), HASH)) == ""
    register = TaskRegister(HASH, 5, (5,), HASH)
    assert judged(register, nonce=3) == ""
    assert (
        judged(register, fee=1)
        == "a fee needs a permission: run `bflnode signer allow transfer` at the signer, and try again"
    )
    assert "signer allow transfer" in judged(Transfer(OTHER.account, 1))
    assert "signer allow unbond" in judged(Unbond(1))
    assert judged(register, sender=OTHER.account) == "the transaction belongs to another account"
    case.allowed = {Act.TRANSFER}
    assert judged(Transfer(OTHER.account, 1)) == ""
    assert "signer allow unbond" in judged(Unbond(1))


def test_greetings_are_of_this_account_and_decisions_for_others_need_a_permission(case: Case) -> None:
    assert case.sign("hello", hello_payload("12D3KooW", KEY.account)) == ""
    assert case.sign("hello", hello_payload("12D3KooW", OTHER.account)) == "the handshake belongs to another account"
    decisions = {"upgrade": upgrade_payload(2, 100), "admit": admission_payload(OTHER.account)}
    decisions["decide"] = Decide(1, 100, (Action(ActionKind.RETIRE_ADMISSION),)).to_bytes()
    for kind, payload in decisions.items():
        assert f"signer allow {kind}" in case.sign(kind, payload)
        case.allowed = {Act(kind)}
        assert case.sign(kind, payload) == ""


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        ("vote", b""),
        ("vote", b"\xc1"),
        ("vote", encode(5)),
        ("vote", encode((1, 3, 0))),
        ("vote", encode((1, 3, 0, SOME, SOME))),
        ("vote", encode((3, 3, 0, SOME))),
        ("vote", encode((1, 0, 0, SOME))),
        ("vote", encode((1, 3, -1, SOME))),
        ("vote", encode((1, 3, 0, SOME)) + b"\0"),
        ("proposal", encode((3, 0, -2, SOME))),
        ("tx", encode((1, 99, KEY.account, 0, 0, 0, ()))),
        ("tx", vote_payload(VoteKind.PREVOTE, 3, 0, SOME)),
        ("hello", encode((KEY.account, KEY.account))),
        ("upgrade", encode((1, 2, 3))),
        ("admit", encode(())),
        ("decide", encode((1, 2))),
        ("continue", encode((SOME,))),
        ("member", encode((1,))),
        ("", encode((1,))),
    ],
)
def test_what_is_no_message_of_its_kind_is_refused(case: Case, kind: str, payload: bytes) -> None:
    case.allowed = set(Act)
    assert case.sign(kind, payload) != ""
    assert case.wal.is_new
    assert case.wal.mark[0] == 0


def test_another_chain_s_messages_are_refused(case: Case) -> None:
    answer = case.ask(Question.SIGN, "vote", vote_payload(VoteKind.PREVOTE, 3, 0, SOME), chain_id=ChainId(SOME))
    assert (answer.outcome, answer.content[:25]) == (Outcome.REFUSED, b"this signer is for chain ")


def test_a_salt_is_given_for_each_purpose_that_a_node_has_and_no_other(case: Case) -> None:
    derived = {tag.removeprefix("derive_salt ") for tag in describe_formats()["tags"] if tag.startswith("derive_salt ")}
    assert derived == PURPOSES
    assert case.ask(Question.DERIVE, "noise", CHAIN, b"slot").content == KEY.derive_salt("noise", CHAIN, b"slot")
    assert case.ask(Question.DERIVE, "other", CHAIN).outcome is Outcome.REFUSED


def test_only_a_network_s_key_is_opened(case: Case) -> None:
    secret = bytes(range(32))
    assert case.ask(Question.OPEN, "", sealed_network_key(secret, KEY.account)).content == secret
    for sealed in (sealed_network_key(b"short", KEY.account), sealed_network_key(secret, OTHER.account), b""):
        assert case.ask(Question.OPEN, "", sealed).outcome is Outcome.REFUSED


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff" * 100,
        encode((VERSION + 1, 0, CHAIN, "", ())),
        encode((VERSION, 9, CHAIN, "", ())),
        encode((VERSION, 0, b"short", "", ())),
        encode((VERSION, 0, CHAIN, "x" * 17, ())),
        encode((VERSION, 1, CHAIN, "vote", ())),
        encode((VERSION, 1, CHAIN, "vote", (b"", b""))),
        encode((VERSION, 2, CHAIN, "noise", (b"",) * 5)),
    ],
)
def test_a_request_that_is_none_is_refused_in_words(case: Case, data: bytes) -> None:
    answer = SigningPolicy(KEY, CHAIN, case.wal, case.allowed.__contains__).answer(data)
    assert answer.outcome is Outcome.REFUSED
    assert answer.content
