"""The remote signer's policy: it signs only known kinds of message for one chain, and never double-signs.

A node gets what it needs unattended: votes, proposals, its part in learning rounds, salts. A person's commands move
money or decide for others. An attacker who controls the node could issue them too, so they need a permission that is
granted on the signer's machine (`permissions`).
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, assert_never

from bflnode.consensus.chain.block import Proposal, Vote
from bflnode.consensus.chain.transaction import Decide, Kind, Transaction
from bflnode.consensus.codec.encoding import decode
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, AtMost, ChainId, Hash, Unsigned
from bflnode.consensus.tendermint.messages import SignVote
from bflnode.node.chain.decision_file import describe
from bflnode.node.keys.signer_messages import MAX_PART_BYTES, MAX_REQUEST_BYTES, Answer, Outcome, Question, Request
from bflnode.storage.signer_wal import DoubleSignError, SignerWal

from .permissions import Act

_log = logging.getLogger(__name__)

PURPOSES = frozenset({"commit", "data", "judge", "noise", "probe", "probe-samples"})
"""Salts that a node needs; see `AccountKey.derive_salt`."""

ORDERED = {
    Kind.TRANSFER: Act.TRANSFER,
    Kind.BOND: Act.BOND,
    Kind.UNBOND: Act.UNBOND,
    Kind.TASK_PUBLISH: Act.PUBLISH,
    Kind.TASK_CANCEL: Act.CANCEL,
}
"""Transactions that no node sends by itself and that move money."""

NETWORK_KEY_BYTES = 32

COMPACT_EVERY = 64
"""Votes and proposals between compactions of the log: each costs three syncs of the disk."""

UNSIGNED = bytes(64)


@dataclass(frozen=True, slots=True)
class _Hello(Record):
    """See `hello_payload`."""

    peer_id: Annotated[str, AtMost(128)]
    account: AccountId


@dataclass(frozen=True, slots=True)
class _Approval(Record):
    """See `upgrade_payload`."""

    edition: Unsigned
    last_height: Unsigned


@dataclass(frozen=True, slots=True)
class _Admission(Record):
    """See `admission_payload`."""

    account: AccountId


@dataclass(frozen=True, slots=True)
class _Report(Record):
    """See `owner.audit_report`."""

    digest: Hash


class Refusal(Exception):
    """The signer doesn't do it; the message says why."""


class SigningPolicy:
    """Validates and answers signing requests for one key on one chain."""

    def __init__(self, key: SecretKey, chain_id: ChainId, wal: SignerWal, is_allowed: Callable[[Act], bool]) -> None:
        self._key = key
        self._account = key.account
        self._chain_id = chain_id
        self._wal = wal
        self._is_allowed = is_allowed
        self._signed = 0

    def answer(self, data: bytes) -> Answer:
        """Answer a request; whatever comes, there is an answer.

        Raises:
            StorageError: the disk fails: nothing more may be signed.
        """
        try:
            request = Request.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
            return Answer(Outcome.DONE, self._content(request))
        except DoubleSignError as error:
            why = error.cause
        except (Refusal, Rejection, ValueError) as error:
            why = str(error)
        _log.warning("refused: %s", why)
        return Answer(Outcome.REFUSED, why.encode()[:1024])

    def _content(self, request: Request) -> bytes:
        match request.question:
            case Question.ABOUT:
                return self._account
            case Question.SIGN:
                if request.chain_id != self._chain_id:
                    raise Refusal(f"this signer is for chain {self._chain_id.hex()[:16]}")
                return self._sign(request.name, *_parts(request, 1))
            case Question.DERIVE:
                if request.name not in PURPOSES:
                    raise Refusal(f"unknown salt purpose {request.name!r}")
                return self._key.derive_salt(request.name, *request.parts)
            case Question.OPEN:
                opened = self._key.open_sealed(*_parts(request, 1))
                if len(opened) != NETWORK_KEY_BYTES:
                    raise Refusal("the sealed data is not a pre-shared key")
                return opened
            case _:
                assert_never(request.question)

    def _sign(self, kind: str, payload: bytes) -> bytes:
        """Sign one kind of message, whose bytes must be what they say."""
        values = decode(payload, max_bytes=MAX_PART_BYTES)
        if not isinstance(values, tuple):
            raise Rejection(Reason.MALFORMED, field=kind, expected="an array")
        match kind:
            case "vote":
                vote = Vote.from_value((*values, self._account, UNSIGNED))
                self._compact()
                return self._wal.sign_vote(SignVote(vote.kind, vote.height, vote.round, vote.block_id)).signature
            case "proposal":
                asked = Proposal.from_value((*values, self._account, UNSIGNED))
                self._compact()
                signed = self._wal.sign_proposal_alone(asked.height, asked.round, asked.valid_round, asked.block_id)
                return signed.signature
            case "tx":
                self._judge(Transaction.from_value((values, UNSIGNED)))
            case "hello":
                if _Hello.from_value(values).account != self._account:
                    raise Refusal("the handshake belongs to another account")
            case "upgrade":
                _Approval.from_value(values)
                self._require(Act.UPGRADE, "an approval of an upgrade")
            case "decide":
                decision = Decide.from_value(values)
                self._require(Act.DECIDE, "an approval of a decision")
                _log.warning("decision %d: %s", decision.number, " ".join(map(describe, decision.actions)))
            case "admit":
                _Admission.from_value(values)
                self._require(Act.ADMIT, "an admission")
            case "report":
                _Report.from_value(values)
            case _:
                raise Refusal(f"{kind!r} is not a message that an account signs")
        return self._key.sign(kind, self._chain_id, payload)

    def _judge(self, transaction: Transaction) -> None:
        """Whether a node may have a transaction signed without a person's permission."""
        if transaction.sender != self._account:
            raise Refusal("the transaction belongs to another account")
        if transaction.fee:
            self._require(Act.TRANSFER, "a fee")
        if transaction.kind in ORDERED:
            self._require(ORDERED[transaction.kind], ORDERED[transaction.kind])

    def _require(self, act: Act, what: str) -> None:
        if not self._is_allowed(act):
            raise Refusal(f"{what} needs a permission: run `bflnode signer allow {act}` at the signer, and try again")
        _log.warning("signing %s, as permitted by the operator", what)

    def _compact(self) -> None:
        """Forget earlier heights now and then: nothing is signed for them any more."""
        self._signed += 1
        if self._signed % COMPACT_EVERY == 0:
            self._wal.compact(self._wal.mark[0] - 1)


def _parts(request: Request, count: int) -> tuple[bytes, ...]:
    if len(request.parts) != count:
        raise Rejection(Reason.MALFORMED, field="parts", items=len(request.parts), expected=count)
    return request.parts
