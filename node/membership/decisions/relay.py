"""Exchanges pending decisions and their signatures with other members, and submits those that have a quorum.

A node offers each decision to every connected member until that member has all signatures that the node has. This
starts again with each connection, so it reaches members that were offline. The node never signs an approval itself.
Revocations of join requests travel the same way, and keep those requests out of the mempool.
"""

import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import trio

from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.transaction import MAX_TRANSACTION_BYTES, Body, Decide, Transaction
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, Unsigned
from bflnode.consensus.governance.decisions import check_draft, check_presence
from bflnode.consensus.governance.votes import decision_votes, tally
from bflnode.consensus.state.tables import ACCOUNTS
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.chain.live import Chain
from bflnode.node.config.account_labels import with_names
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.p2p.messages import DECISIONS, REVOCATIONS
from bflnode.node.p2p.network import Network, PeerId, TransportError
from bflnode.node.p2p.peers import Peers
from bflnode.node.support.formatting import short
from bflnode.storage.errors import StorageError

from .revocations import Revocation, revocation_fault
from .revoked_admissions import RevokedAdmission, revoked_admissions
from .sent import MIN_CODE_DIGITS, REVOKED, SentDecision, SentDecisions, brought_up_to_date, next_workspace, unnumbered

_log = logging.getLogger(__name__)

POLL_S = 0.5
"""Interval of reading the folder, into which commands and the dashboard write."""

REQUEST_TIMEOUT_S = 15.0
RETRY_S, MAX_RETRY_S = 1.0, 30.0
"""Back-off for a peer that refuses, usually because its chain is behind."""

SUBMIT_S = 5.0
"""The node that completes a quorum submits at once. The others, and later attempts, wait up to twice this long."""


@dataclass(frozen=True, slots=True)
class DecisionOffer(Record):
    """The request of DECISIONS; see `SentDecision` for the fields."""

    decision: Decide
    first_number: Unsigned
    is_join_request: bool


@dataclass(slots=True)
class _Link:
    """One connection. `delivered` has the approvers that the peer is known to have, by code."""

    delivered: dict[str, frozenset[AccountId]] = field(default_factory=dict)
    revoked: set[str] = field(default_factory=set)
    is_busy: bool = False
    pause_s: float = RETRY_S


class DecisionRelay:
    """The decision transport of one node. `send` signs and submits a transaction.

    `on_revoked` is called after a join request has been revoked, here or by a peer.

    Attributes:
        revoked_admissions: the members that a block has admitted despite a revocation.
    """

    def __init__(
        self,
        home: Home,
        chain: Chain,
        network: Network,
        peers: Peers,
        send: Callable[[Body], Awaitable[Transaction]],
        *,
        on_revoked: Callable[[], None] = lambda: None,
    ) -> None:
        self.revoked_admissions: tuple[RevokedAdmission, ...] = ()
        self._on_revoked = on_revoked
        self._reviewed: tuple[object, ...] = ()
        self._home = home
        self._folder = home.sent_decisions
        self._store = SentDecisions(home)
        self._chain = chain
        self._network = network
        self._peers = peers
        self._send = send
        self._links: dict[PeerId, _Link] = {}
        self._pending: dict[str, SentDecision] = {}
        self._revocations: dict[str, Revocation] = {}
        self._submit_at_s: dict[str, float] = {}
        self._receiving = trio.Lock()
        self._last_warning = ""

    async def answer(self, sender: PeerId, data: bytes) -> bytes:
        """Store a member's offer. Raises `Rejection` unless it is valid now, and a voter has signed it."""
        if not self._is_member(sender):
            raise Rejection(Reason.BARRED, fault="only members exchange decisions")
        offer = DecisionOffer.from_bytes(data, max_bytes=MAX_TRANSACTION_BYTES)
        async with self._receiving:
            sponsors = self._check(offer)
            file = DecisionFile(self._chain.genesis.chain_id, offer.decision).with_approvals(())
            sent = SentDecision(file, offer.first_number, sponsors[0], offer.is_join_request)
            if ending := brought_up_to_date(sent, next_workspace(self._chain)).ending:
                raise Rejection(Reason.DUPLICATE, fault=ending)
            await trio.to_thread.run_sync(self._verify_and_store, sent, sponsors)
        if self._has_quorum(sent):
            self._submit_at_s.setdefault(file.code, _later_s())
        if link := self._links.get(sender):
            link.delivered[file.code] = sent.approvers
        return b""

    async def answer_revocation(self, sender: PeerId, data: bytes) -> bytes:
        """End a join request. Raises `Rejection` unless a voter has signed its revocation."""
        if not self._is_member(sender):
            raise Rejection(Reason.BARRED, fault="only members exchange decisions")
        revocation = Revocation.from_bytes(data, max_bytes=MAX_TRANSACTION_BYTES)
        if fault := revocation_fault(self._chain, revocation):
            raise Rejection(Reason.BARRED, fault=fault)
        async with self._receiving:
            await trio.to_thread.run_sync(self._verify_and_revoke, revocation)
        self._on_revoked()
        return b""

    def objection(self, transaction: Transaction) -> str:
        """The reason for the mempool to refuse a transaction: it is a revoked join request. Otherwise empty.

        This reads the folder, so it holds from the node's start, and as soon as `invite --revoke` has returned.
        """
        if not isinstance(transaction.body, Decide):
            return ""
        file = DecisionFile(self._chain.genesis.chain_id, transaction.body)
        try:
            is_revoked = self._store.is_revoked(file)
        except StorageError as error:
            return f"this node cannot tell whether decision {file.code} was revoked: {error}"
        return f"decision {file.code} has ended, because {REVOKED}" if is_revoked else ""

    def _verify_and_revoke(self, revocation: Revocation) -> None:
        file, signature = DecisionFile(self._chain.genesis.chain_id, revocation.decision), revocation.signature
        unnumbered(file).with_approvals([signature]).verify()
        request = SentDecision(file, revocation.first_number, signature.account, is_join_request=True)
        if self._store.revoke(request, signature):
            revoker = with_names(short(signature.account.hex()), known_names(self._home))
            _log.warning("%s has revoked the join request %s", revoker, file.code)

    def _check(self, offer: DecisionOffer) -> list[AccountId]:
        """Check an offer against the state, and return its approvers that have a vote."""
        body, votes = offer.decision, decision_votes(self._chain.tree)
        check_draft(next_workspace(self._chain), body)
        if not 1 <= offer.first_number <= body.number:
            raise Rejection(Reason.MALFORMED, first_number=offer.first_number, number=body.number)
        if self._counted(body) != body:
            raise Rejection(Reason.BARRED, fault="an approver has no vote, and the decision does not name it")
        voters = [approval.account for approval in body.approvals if approval.account in votes]
        if not voters:
            raise Rejection(Reason.NO_QUORUM, fault="no member with a vote has signed it")
        return voters

    def _counted(self, body: Decide) -> Decide:
        """The decision with only the approvals that can matter, so that strangers' signatures cannot fill it."""
        accounts = {account for action in body.actions for account in (action.account, action.heir)}
        accounts.update(decision_votes(self._chain.tree))
        return replace(body, approvals=tuple(one for one in body.approvals if one.account in accounts))

    def _verify_and_store(self, sent: SentDecision, sponsors: list[AccountId]) -> None:
        known, body = self._store.copy_of(sent.file), sent.file.decision
        verified = set(known.file.decision.approvals) if known else set()
        unseen = tuple(approval for approval in body.approvals if approval not in verified)
        replace(sent.file, decision=replace(body, approvals=unseen)).verify()
        if not any(self._store.add(replace(sent, sponsor=sponsor)) for sponsor in sponsors):
            raise Rejection(Reason.LIMIT, fault="its approvers have too many pending decisions here")

    def forget(self, peer: PeerId) -> None:
        """A peer has disconnected, and may come back from a backup."""
        self._links.pop(peer, None)

    async def run(self) -> None:
        """Redraft, submit and deliver until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(POLL_S)
                if not self._folder.exists():
                    continue
                try:
                    await self._refresh()
                except StorageError as error:
                    self._warn(f"decisions cannot be exchanged: {error}")
                await self._submit()
                for peer in filter(self._is_member, self._peers.ids()) if self._pending or self._revocations else ():
                    link = self._links.setdefault(peer, _Link())
                    if not link.is_busy:
                        link.is_busy = True
                        nursery.start_soon(self._deliver, peer, link)

    async def _refresh(self) -> None:
        pending, revocations, revoked = {}, {}, []
        for stored in await trio.to_thread.run_sync(self._store.snapshot, self._chain.genesis.chain_id):
            sent = stored if stored.ending else brought_up_to_date(stored, next_workspace(self._chain))
            if sent != stored:
                await trio.to_thread.run_sync(self._store.update, stored, sent)
                _log.info("decision %s: %s", stored.file.code, sent.ending or f"drafted again as {sent.file.code}")
            if not sent.ending:
                pending[sent.file.code] = sent
            elif sent.revocation is not None:
                revoked.append(sent)
                revocation = Revocation(replace(sent.file.decision, approvals=()), sent.first_number, sent.revocation)
                if not revocation_fault(self._chain, revocation):
                    revocations[sent.file.code] = revocation
        for code in pending.keys() - self._pending.keys():
            self._announce(pending[code])
        for code in self._pending.keys() - pending.keys():
            self._submit_at_s.pop(code, None)
            for link in self._links.values():
                link.delivered.pop(code, None)
        if revocations.keys() - self._revocations.keys():
            self._on_revoked()
        self._pending, self._revocations = pending, revocations
        self._review_revoked(revoked)

    def _review_revoked(self, revoked: list[SentDecision]) -> None:
        """After a block or a revocation, look for revoked requests that were applied, and log each once."""
        names = known_names(self._home) if revoked else {}
        basis = (self._chain.height, revoked, names)
        if basis == self._reviewed:
            return
        logged = {admission.account for admission in self.revoked_admissions}
        self.revoked_admissions = tuple(revoked_admissions(self._chain, revoked, names)) if revoked else ()
        self._reviewed = basis
        for admission in self.revoked_admissions:
            if admission.account not in logged:
                _log.warning("%s: %s", admission.text, admission.remedy)

    def _announce(self, sent: SentDecision) -> None:
        own = self._peers.own_account
        if sent.is_listed and own not in sent.approvers and own in decision_votes(self._chain.tree):
            subject = "a join request" if sent.is_join_request else "a decision"
            _log.warning("%s is pending: run `bflnode decision approve %s`", subject, sent.file.code[:MIN_CODE_DIGITS])

    def _has_quorum(self, sent: SentDecision) -> bool:
        return is_quorum(*tally(decision_votes(self._chain.tree), sent.approvers))

    async def _submit(self) -> None:
        for code, sent in self._pending.items():
            is_due = code not in self._submit_at_s or self._submit_at_s[code] <= trio.current_time()
            if not (is_due and sent.is_listed and self._has_quorum(sent)):
                continue
            self._submit_at_s[code] = _later_s()
            try:
                check_presence(next_workspace(self._chain), sent.file.decision, sent.approvers)
                await self._send(self._counted(sent.file.decision))
            except Rejection as rejection:
                if rejection.reason is not Reason.DUPLICATE:
                    self._warn(f"decision {code} cannot be applied yet: {rejection.values.get('fault', rejection)}")
            except SignerError as error:
                self._warn(f"decision {code} cannot be submitted: {error}")

    async def _deliver_revocations(self, peer: PeerId, link: _Link) -> bool:
        """Whether none is left to repeat."""
        revocations = self._revocations
        link.revoked.intersection_update(revocations)
        for code in revocations.keys() - link.revoked:
            data = revocations[code].to_bytes()
            try:
                await self._network.request(peer, REVOCATIONS, data, timeout_s=REQUEST_TIMEOUT_S, max_response_bytes=0)
            except TransportError as error:
                _log.debug("%s did not take the revocation of %s: %s", peer, code, error)
                continue
            link.revoked.add(code)
        return link.revoked.issuperset(revocations)

    async def _deliver(self, peer: PeerId, link: _Link) -> None:
        has_failed = not await self._deliver_revocations(peer, link)
        for code, sent in self._pending.items():
            if sent.approvers <= link.delivered.get(code, frozenset()) or not self._is_member(peer):
                continue
            offer = DecisionOffer(self._counted(sent.file.decision), sent.first_number, sent.is_join_request).to_bytes()
            try:
                await self._network.request(peer, DECISIONS, offer, timeout_s=REQUEST_TIMEOUT_S, max_response_bytes=0)
            except TransportError as error:
                has_failed = True
                _log.debug("%s did not take decision %s: %s", peer, code, error)
            else:
                link.delivered[code] = sent.approvers
        if has_failed:
            await trio.sleep(link.pause_s)
        link.pause_s = min(2 * link.pause_s, MAX_RETRY_S) if has_failed else RETRY_S
        link.is_busy = False

    def _is_member(self, peer: PeerId) -> bool:
        known = self._peers.get(peer)
        return known is not None and ACCOUNTS.get(self._chain.tree, known.account) is not None

    def _warn(self, text: str) -> None:
        if text != self._last_warning:
            _log.warning("%s", text)
        self._last_warning = text


def _later_s() -> float:
    return trio.current_time() + SUBMIT_S * random.uniform(1, 2)
