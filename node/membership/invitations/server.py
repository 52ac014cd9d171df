"""The server side of the JOIN protocol. An invitation yields the terms, the genesis file and one draft decision.

The draft is unsigned, except in a reachable testnet.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

import trio

from bflnode.consensus.chain.transaction import MAX_MEMBER_NAME, Decide
from bflnode.consensus.codec.keys import account_text, parse_account, verify
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.consensus.governance.decisions import check_draft
from bflnode.consensus.governance.votes import decision_votes
from bflnode.consensus.state.membership import STAKE_OFFERS, governance, is_removed, voting_members
from bflnode.consensus.state.tables import ACCOUNTS, current_rules, stake_of
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.chain.live import Chain
from bflnode.node.config.account_names import known_names, namesakes
from bflnode.node.config.home import Home, HomeError
from bflnode.node.membership.decisions.sent import APPLIED, SentDecision, SentDecisions, next_workspace, sent_key
from bflnode.node.p2p.messages import hello_payload
from bflnode.node.p2p.network import PeerId
from bflnode.node.support.clock import now_ms
from bflnode.node.support.formatting import moment

from .invitation import MAX_LISTED, MAX_REQUEST_BYTES, PAGE_BYTES, JoinMessage, JoinStep, JoinTerms, Role
from .issuing import Issued, invitation_key, issued_invitations
from .join_client import KEY_REMOVED
from .testnet_owner import approved_by_owner

_log = logging.getLogger(__name__)

VALID_BLOCKS = 1_000_000
"""Lifetime of a join request: over a day on a chain that never rests, as members may take that long to approve."""


def _refusal(fault: str) -> Rejection:
    return Rejection(Reason.BARRED, fault=fault)


def _is_listable(name: str) -> bool:
    return name.isascii() and len(name) <= MAX_MEMBER_NAME


class InvitationServer:
    """Serves JOIN requests for this member's invitations. `names` maps the members' shared names to accounts."""

    def __init__(self, home: Home, chain: Chain, account: AccountId, names: Callable[[], Mapping[str, str]]) -> None:
        self._names = names
        self._home = home
        self._chain = chain
        self._account = account
        self._issued = issued_invitations(home)
        self._decisions = SentDecisions(home)
        self._turn = trio.Lock()

    async def answer(self, sender: PeerId, data: bytes) -> bytes:
        """Answer a request, which needs no hello. Raises `Rejection` with a fault for the holder."""
        message = JoinMessage.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
        key = invitation_key(message.proof)
        async with self._turn:
            issued = await trio.to_thread.run_sync(self._issued.get, key)
            if issued is None:
                raise _refusal("it was altered, or this node did not issue it")
            payload = hello_payload(sender, message.account)
            verify(message.account, "hello", self._chain.genesis.chain_id, payload, message.signature)
            is_member = ACCOUNTS.get(self._chain.tree, message.account) is not None
            if is_member and message.step is JoinStep.APPLY:
                return b""
            self._check(issued, message)
            changed = replace(issued, account=message.account)
            if message.step is JoinStep.APPLY and issued.request is None:
                changed = replace(changed, request=self._draft(issued.role, message.account))
            if changed != issued:
                await trio.to_thread.run_sync(self._record, key, issued, changed)
            if changed.request is not None:
                return await trio.to_thread.run_sync(
                    self._pending_draft, changed.request, decision_votes(self._chain.tree)
                )
            if message.step is JoinStep.TERMS:
                return self._terms(issued.role).to_bytes()
            return await trio.to_thread.run_sync(self._genesis_page, message.offset)

    def _check(self, issued: Issued, message: JoinMessage) -> None:
        if is_removed(self._chain.tree, message.account):
            raise _refusal(KEY_REMOVED)
        if issued.is_revoked:
            raise _refusal("it was revoked, or replaced by a newer one")
        if issued.account not in (None, message.account):
            raise _refusal("it was already used, with another key")
        if issued.request is not None and message.step is not JoinStep.APPLY:
            raise _refusal("it was already used")
        if issued.request is None and now_ms() > issued.expires_ms:
            raise _refusal(f"it expired at {moment(issued.expires_ms)}")
        if self._account not in decision_votes(self._chain.tree):
            raise _refusal("its issuer no longer has a vote, so another member must invite this site")

    def _record(self, key: str, before: Issued, after: Issued) -> None:
        with self._issued.locked():
            if self._issued.get(key) != before:
                raise _refusal("it was revoked")
            if (file := after.request) is not None:
                request = SentDecision(file, file.decision.number, self._account, is_join_request=True)
                # A second invitation at the same height yields the draft that was declined: list it again.
                if not (self._decisions.add_approvals(file) or self._decisions.add(request)):
                    raise Rejection(Reason.LIMIT, fault="the inviting member has too many pending decisions")
            self._issued.save(key, after)

    def _draft(self, role: Role, account: AccountId) -> DecisionFile:
        chain, names = self._chain, self._names()
        for name in namesakes(role.name, names) if role.replaces is None else ():
            if not is_removed(chain.tree, parse_account(names[name])):
                raise _refusal(f"another site has joined as {name}")
        actions = role.actions(account, votes_on_arrival=current_rules(chain.tree).votes_on_arrival)
        body = Decide(governance(chain.tree).decisions + 1, chain.height + VALID_BLOCKS, actions)
        while self._decisions.is_revoked(DecisionFile(chain.genesis.chain_id, body)):  # invited again at that height
            body = replace(body, last_height=body.last_height - 1)
        try:
            check_draft(next_workspace(chain), body)
        except Rejection as rejection:
            raise _refusal(f"its decision is not valid ({rejection.values['fault']})") from rejection
        return DecisionFile(chain.genesis.chain_id, body)

    def _pending_draft(self, request: DecisionFile, voters: Collection[AccountId]) -> bytes:
        sent = self._decisions.get(sent_key(request))
        if sent is None or sent.ending not in ("", APPLIED):
            raise _refusal("its join request has lapsed")
        if sent.is_discarded and not sent.approvers:
            raise _refusal("its join request was declined")
        try:
            approved = sent.file if sent.ending else approved_by_owner(self._home, sent.file, voters)
        except HomeError as error:
            _log.error("a guest cannot be admitted: %s", error)
            raise Rejection(Reason.LIMIT, fault="the testnet's keys cannot be read") from error
        if approved != sent.file:  # also after a redraft, because the holder repeats its request
            self._decisions.add_approvals(approved)
        return request.decision.to_bytes()

    def _terms(self, role: Role) -> JoinTerms:
        names = {account: name for name, account in self._listed_names().items() if _is_listable(name)}
        state, members = self._chain.tree, []
        votes, treasury = decision_votes(state), treasury_account(self._chain.genesis.beacon)
        for key, entry in ACCOUNTS.scan(state):
            account = AccountId(key)
            name, stake = names.get(account_text(account), ""), stake_of(state, account).bonded
            if account != treasury:
                has_vote = account in votes or STAKE_OFFERS.get(state, account) is not None
                members.append((account, Role(name, entry.balance, stake, has_vote)))
        if len(members) > MAX_LISTED:
            raise Rejection(Reason.LIMIT, fault=f"a network of over {MAX_LISTED} accounts admits members by files")
        return JoinTerms(role, self._account, voting_members(state) is not None, tuple(members))

    def _listed_names(self) -> Mapping[str, str]:
        """No decision on the chain has named the first members of a continued chain or a testnet: their homes do."""
        if self._chain.genesis.origin is None and not self._home.is_in_testnet():
            return self._names()
        return {**self._names(), **known_names(self._home)}

    def _genesis_page(self, offset: int) -> bytes:
        path = self._home.genesis_file
        with path.open("rb") as file:
            file.seek(min(offset, path.stat().st_size))
            return file.read(PAGE_BYTES)
