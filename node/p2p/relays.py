"""Subscriptions for relaying: which peers connect this node to the validators that it cannot reach, and vice versa.

    A --"I have no connection to B"--> relay          A <--B's proposals and votes-- relay <-- B
                                                      A --transactions--> relay --> B, if B leads soon

A node that is connected to every validator subscribes to nothing, so a full mesh has no extra traffic. Relays need no
trust: all messages are signed, and the status exchange recovers those that a relay drops. `bft.forwarding` forwards.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import trio

from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId

from .messages import MAX_ACCOUNT_LIST_BYTES, RELAY, AccountList
from .network import Network, PeerId, TransportError
from .peers import Peers

_log = logging.getLogger(__name__)

REDUNDANCY = 2
"""Relays per validator: the failure of one causes no delay."""

MAX_RELAYS = 8
"""Peers asked in all. For a validator that is offline, asking more would not help."""

REVIEW_S = 0.5
"""Interval of comparing validators with peers. A change counts when seen twice: a starting network changes often."""

SUBSCRIBE_TIMEOUT_S = 3.0
RETRY_S = 10.0
"""Pause for a peer that refused or did not respond: it may lag, and not know this node's account yet."""


@dataclass(frozen=True, slots=True)
class _Subscription:
    """The validators requested from a relay, and those of them to which it was connected then."""

    wanted: frozenset[AccountId] = frozenset()
    connected: frozenset[AccountId] = frozenset()


class Relays:
    """This node's subscriptions, and those of its peers.

    Args:
        network: sends the requests.
        peers: the greeted peers.
        wanted: the validators whose messages this node needs now.
        has_account: whether an account exists on the chain. Only those may subscribe, with one peer each.
    """

    def __init__(
        self,
        network: Network,
        peers: Peers,
        wanted: Callable[[], Iterable[AccountId]],
        has_account: Callable[[AccountId], bool],
    ) -> None:
        self._network = network
        self._peers = peers
        self._wanted = wanted
        self._has_account = has_account
        self._own: dict[PeerId, _Subscription] = {}
        self._subscribers: dict[PeerId, frozenset[AccountId]] = {}
        self._paused_until_s: dict[PeerId, float] = {}

    def subscribers(self) -> tuple[PeerId, ...]:
        """The peers for which this node is a relay."""
        return tuple(self._subscribers)

    def subscribers_of(self, validator: AccountId) -> list[PeerId]:
        """The peers that want a validator's messages from this node."""
        return [peer for peer, wanted in self._subscribers.items() if validator in wanted]

    def unreachable_from(self, peer: PeerId) -> frozenset[AccountId]:
        """The validators for which this node is a peer's relay."""
        return self._subscribers.get(peer, frozenset())

    def next_hops(self, validators: Iterable[AccountId]) -> tuple[PeerId, ...]:
        """The peers that bring a transaction to these validators: each validator itself, or else its relays."""
        hops: list[PeerId] = []
        for validator in validators:
            if (direct := self._peers.of_account(validator)) is not None:
                hops.append(direct.id)
            else:
                relays = [peer for peer, own in self._own.items() if validator in own.wanted]
                hops += ([peer for peer in relays if validator in self._own[peer].connected] or relays)[:REDUNDANCY]
        return tuple(dict.fromkeys(hops))

    def answer(self, sender: PeerId, data: bytes) -> bytes:
        """Replace a greeted peer's subscription; responds with the requested validators that are connected.

        Raises:
            Rejection: the request is malformed, or the peer has no account.
        """
        wanted = frozenset(AccountList.from_bytes(data, max_bytes=MAX_ACCOUNT_LIST_BYTES).accounts)
        accounts = self._peers.accounts()
        if not self._has_account(accounts[sender]):
            raise Rejection(Reason.UNKNOWN_ACCOUNT, account=accounts[sender])
        self._subscribers = {
            peer: known for peer, known in self._subscribers.items() if accounts.get(peer) != accounts[sender]
        }
        if wanted:
            self._subscribers[sender] = wanted
        return AccountList(tuple(sorted(wanted.intersection(accounts.values())))).to_bytes()

    def forget(self, peer: PeerId) -> None:
        """Subscriptions end with the connection."""
        self._own.pop(peer, None)
        self._subscribers.pop(peer, None)
        self._paused_until_s.pop(peer, None)

    async def run(self) -> None:
        """Keep this node's subscriptions up to date until cancelled."""
        before = None
        while True:
            missing = frozenset(self._wanted()).difference(self._peers.accounts().values())
            if missing == before and (missing or self._own):
                await self._review(missing)
            before = missing
            await trio.sleep(REVIEW_S)

    async def _review(self, missing: frozenset[AccountId]) -> None:
        now_s, covered = trio.current_time(), Counter[AccountId]()
        usable = [peer for peer in self._peers.most_wanted_first() if self._paused_until_s.get(peer, now_s) <= now_s]
        for rank, peer in enumerate(usable):
            wanted = frozenset(account for account in missing if rank < MAX_RELAYS and covered[account] < REDUNDANCY)
            if wanted != self._own.get(peer, _Subscription()).wanted:
                await self._subscribe(peer, wanted)
            covered.update(self._own.get(peer, _Subscription()).connected)

    async def _subscribe(self, peer: PeerId, wanted: frozenset[AccountId]) -> None:
        request = AccountList(tuple(sorted(wanted))).to_bytes()
        try:
            response = await self._network.request(
                peer, RELAY, request, timeout_s=SUBSCRIBE_TIMEOUT_S, max_response_bytes=MAX_ACCOUNT_LIST_BYTES
            )
            connected = AccountList.from_bytes(response, max_bytes=MAX_ACCOUNT_LIST_BYTES).accounts
        except (TransportError, Rejection) as error:
            _log.debug("%s does not relay: %s", peer, error)
            self._paused_until_s[peer] = trio.current_time() + RETRY_S
        else:
            self._own[peer] = _Subscription(wanted, wanted.intersection(connected))
            if not wanted:
                del self._own[peer]
        if self._peers.get(peer) is None:
            self.forget(peer)
