"""Learns which members are online, and how they are connected, from link-state reports.

    node --PRESENCE: members that are not my peers--> peer      node <--its own report, and its copies of theirs-- peer

Reports are unsigned and only inform the members table and health checks: consensus and dialling never depend on them.
They carry an age instead of a time, so clocks need not agree.
"""

import logging
import math
import random
from dataclasses import dataclass
from typing import Annotated

import trio

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, AtMost, Unsigned
from bflnode.consensus.state.tables import ACCOUNTS, current_validators
from bflnode.node.chain.live import Chain
from bflnode.node.config.home import Home
from bflnode.node.p2p.messages import MAX_ACCOUNT_LIST_BYTES, MAX_VERSION_LENGTH, PRESENCE, AccountList
from bflnode.node.p2p.network import Network, PeerId, TransportError
from bflnode.node.p2p.peers import Peer, Peers
from bflnode.node.support.clock import now_ms
from bflnode.node.support.formatting import printable

from .connectivity import Report, Topology, outage_risk, topology_of
from .last_seen import Sighting, load_sightings, store_sightings

_log = logging.getLogger(__name__)

MAX_COPIES = 16
"""Reports of other members in one response."""

MAX_REPORTED_PEERS = 2048
MAX_RESPONSE_BYTES = (MAX_COPIES + 1) * (34 * MAX_REPORTED_PEERS + 128)
"""An account takes 34 bytes."""

POLL_S = 3.0
POLL_S_PER_MEMBER = 0.5
"""Pause between background requests. It grows with the network, which in all sends at most two per second."""

FRESH_S = 2.0
"""A peer is not asked again sooner, however many people watch, unless a validator has disconnected since."""

QUERY_PEERS = 8
QUERY_TIMEOUT_S = 1.0
"""The peers that a user's query asks at once, and how long it waits for them."""

TIMEOUT_S = 5.0
"""For a background request."""

SAVE_S = 60.0
"""The most that a killed node's stored sightings lag."""

SETTLED_S = 20.0
"""A newcomer depends on its first peer until it has dialled the others, which deserves no warning."""


@dataclass(frozen=True, slots=True)
class LinkReport(Record):
    """A member's software version and the members that were its peers `age_ms` ago."""

    account: AccountId
    version: Annotated[str, AtMost(MAX_VERSION_LENGTH)]
    age_ms: Unsigned
    peers: Annotated[tuple[AccountId, ...], AtMost(MAX_REPORTED_PEERS)]


@dataclass(frozen=True, slots=True)
class LinkReports(Record):
    """The response to PRESENCE."""

    reports: Annotated[tuple[LinkReport, ...], AtMost(MAX_COPIES + 1)]


class Presence:
    """One node's view of the members.

    Attributes:
        topology: the connections, as of the last `refresh`.
        sightings: by account in text form.
        relays: for each member, this node's peers that were connected to it when it was last seen; none for a peer.
    """

    def __init__(self, home: Home, chain: Chain, network: Network, peers: Peers) -> None:
        self._home, self._chain, self._network, self._peers = home, chain, network, peers
        self._own = peers.own_account
        self._reports: dict[AccountId, Report] = {}
        self._asked_s: dict[AccountId, float] = {}
        self._lost_s: dict[AccountId, float] = {}
        self._critical_since_s: dict[AccountId, float] = {}
        self.topology = Topology()
        self.sightings = load_sightings(home)
        self.relays: dict[AccountId, tuple[AccountId, ...]] = {}

    async def run(self) -> None:
        """Ask one peer after another, until cancelled."""
        saved_s, saved_count = trio.current_time(), 0
        try:
            while True:
                await trio.sleep(max(POLL_S, POLL_S_PER_MEMBER * len(self.topology.links)))
                await self.refresh(1, TIMEOUT_S)
                self._note_critical_relays()
                if saved_count != len(self.topology.links) or trio.current_time() >= saved_s + SAVE_S:
                    saved_s, saved_count = trio.current_time(), len(self.topology.links)
                    await trio.to_thread.run_sync(store_sightings, self._home, dict(self.sightings))
        finally:
            if self.topology.links:
                store_sightings(self._home, self.sightings)

    async def refresh(self, count: int = QUERY_PEERS, timeout_s: float = QUERY_TIMEOUT_S) -> None:
        """Ask the `count` peers that were asked longest ago, and update the attributes."""
        self._update_own_report()
        now_s, peers = trio.current_time(), self._member_peers()
        self._asked_s = {account: self._asked_s.get(account, -math.inf) for account in peers}
        stale_s = max(now_s - FRESH_S, self._last_loss_s())
        due = [account for account, asked_s in self._asked_s.items() if asked_s <= stale_s]
        with trio.move_on_after(timeout_s):
            async with trio.open_nursery() as nursery:
                for account in sorted(due, key=self._asked_s.__getitem__)[:count] if self._is_member(self._own) else ():
                    self._asked_s[account] = now_s
                    nursery.start_soon(self._ask, peers[account])
        self._update_own_report()
        self.topology = topology_of(self._own, self._reports, self._lost_s)
        self._note_sightings()

    async def answer(self, sender: PeerId, data: bytes) -> bytes:
        """Respond to PRESENCE.

        Raises:
            Rejection: the request is malformed, or the sender has no account.
        """
        if (peer := self._peers.get(sender)) is None:
            raise Rejection(Reason.NOT_GREETED, protocol=PRESENCE)
        if not self._is_member(peer.account):
            raise Rejection(Reason.BARRED, fault="only members may ask for the members' connections")
        wanted = AccountList.from_bytes(data, max_bytes=MAX_ACCOUNT_LIST_BYTES).accounts[:MAX_COPIES]
        self._update_own_report()
        known = [account for account in dict.fromkeys((self._own, *wanted)) if account in self._reports]
        return LinkReports(tuple(map(self._link_report, known))).to_bytes()

    async def check_quorum(self) -> None:
        """Ask the peers at once if a quorum seems to be lost, so that `missing_quorum` is current."""
        if self._unreachable_validators():
            await self.refresh()

    def missing_quorum(self) -> frozenset[AccountId]:
        """The unreachable validators, if the others are known to be too few for a quorum; otherwise none."""
        if not (missing := self._unreachable_validators()):
            return missing
        peers, validators = self._reports[self._own].peers, current_validators(self._chain.tree)
        unreported = topology_of(self._own, self._reports, self._lost_s).unreported
        if any(account in peers or account in validators for account in unreported):
            return frozenset()
        lost_s = self._last_loss_s()
        is_confirmed = any(report.at_s >= lost_s for account, report in self._reports.items() if account in peers)
        return missing if is_confirmed else frozenset()

    def _unreachable_validators(self) -> frozenset[AccountId]:
        """Empty while a quorum is reachable. Peers' own reports count by themselves, so forged copies hide nobody."""
        self._update_own_report()
        validators, near = current_validators(self._chain.tree), {self._own, *self._reports[self._own].peers}
        first_hand = {account: report for account, report in self._reports.items() if account in near}
        reached = set(near)
        for reports in (first_hand, self._reports):
            if not validators.is_quorum(validators.weight_of(reached)):
                reached.update(topology_of(self._own, reports, self._lost_s).links)
        has_quorum = validators.is_quorum(validators.weight_of(reached))
        return frozenset() if has_quorum else frozenset(validators.accounts) - reached

    def _last_loss_s(self) -> float:
        """When a validator last disconnected from this node."""
        validators = current_validators(self._chain.tree)
        return max((at_s for account, at_s in self._lost_s.items() if account in validators), default=-math.inf)

    def critical_relays(self) -> list[AccountId]:
        """The members without which the validators have lacked a connected quorum for some time."""
        now_s = trio.current_time()
        return [account for account, since_s in self._critical_since_s.items() if now_s >= since_s + SETTLED_S]

    def _link_report(self, account: AccountId) -> LinkReport:
        report = self._reports[account]
        age_ms = min(math.ceil(1000 * (trio.current_time() - report.at_s)), now_ms())
        return LinkReport(account, report.version, age_ms, tuple(sorted(report.peers)[:MAX_REPORTED_PEERS]))

    async def _ask(self, peer: Peer) -> None:
        """Ages count from the request, so a copy never looks newer than its original."""
        wanted, asked_s = self._wanted(), trio.current_time()
        request = AccountList(wanted).to_bytes()
        try:
            response = await self._network.request(
                peer.id, PRESENCE, request, timeout_s=TIMEOUT_S, max_response_bytes=MAX_RESPONSE_BYTES
            )
            reports = LinkReports.from_bytes(response, max_bytes=MAX_RESPONSE_BYTES).reports
        except (TransportError, Rejection) as error:
            _log.debug("%s did not report its connections: %s", peer.id, error)
            return
        members = set(filter(self._is_member, {account for report in reports for account in report.peers}))
        for report in reports:
            at_s, known = asked_s - report.age_ms / 1000, self._reports.get(report.account)
            if report.account in (peer.account, *wanted) and (known is None or known.at_s < at_s):
                linked = frozenset(members.intersection(report.peers))
                self._reports[report.account] = Report(at_s, linked, printable(report.version))

    def _wanted(self) -> tuple[AccountId, ...]:
        """Members that this node cannot ask itself, those without a report first."""
        distant = list(self.topology.links.keys() - self._reports[self._own].peers - {self._own})
        random.shuffle(distant)
        return tuple(sorted(distant, key=self._reports.__contains__)[:MAX_COPIES])

    def _is_member(self, account: AccountId) -> bool:
        return ACCOUNTS.get(self._chain.tree, account) is not None

    def _member_peers(self) -> dict[AccountId, Peer]:
        return {peer.account: peer for peer in self._peers.all() if self._is_member(peer.account)}

    def _update_own_report(self) -> None:
        now_s, peers = trio.current_time(), frozenset(self._member_peers())
        if before := self._reports.get(self._own):
            self._lost_s |= dict.fromkeys(before.peers - peers, now_s)
        self._reports[self._own] = Report(now_s, peers, self._peers.about().version)

    def _note_sightings(self) -> None:
        now_s, time_ms, peers = trio.current_time(), now_ms(), self._member_peers()
        for account, neighbours in self.topology.links.items():
            before = self.sightings.get(account_text(account), Sighting(0))
            if peer := peers.get(account):
                sighting, relays = Sighting(time_ms, peer.version), set[AccountId]()
            else:
                seen_s = max(self._reports[one].at_s for one in (account, *neighbours) if one in self._reports)
                seen_ms = max(before.time_ms, time_ms - round(1000 * (now_s - seen_s)))
                version = self._reports[account].version if account in self._reports else before.version
                sighting, relays = Sighting(seen_ms, version), neighbours & peers.keys()
            self.sightings[account_text(account)] = sighting
            self.relays[account] = tuple(sorted(relays))

    def _note_critical_relays(self) -> None:
        state, now_s = self._chain.tree, trio.current_time()
        risk = outage_risk(self.topology, current_validators(state))
        self._critical_since_s = {account: self._critical_since_s.get(account, now_s) for account in risk.by_relaying}
