"""How validators share the download of one blob, so that its author uploads about one copy.

    author --stripe 0--> validator 0 <--+
           --stripe 1--> validator 1 <--+  verified chunks, announced by HOLDINGS
           --stripe 2--> validator 2 <--+

A validator asks the author for the rarest chunks first, as in BitTorrent, and among equals for its own stripe. The
partners' announcements are unverified. They only reorder the requests to the author, and pause them once, briefly.
This module has the policy; `transfer` makes the requests.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from itertools import chain
from typing import Annotated

import trio

from bflnode.consensus.codec.bitmaps import has_bit
from bflnode.consensus.codec.blob import MAX_CHUNKS
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import AtMost
from bflnode.node.p2p.network import PeerId, TransportError

from .scheduling import INITIAL_WINDOW

MAX_PARTNERS = 8
"""Validators with which a node shares one download. In a larger committee, chunks take several hops."""

POLL_S = 0.2
"""Pause between two HOLDINGS requests: less than half the time of one chunk at 4 Mbit/s."""

IDLE_POLL_S = 1.0
"""The same for a partner without a running download. A fast author gets this long before any partner is asked."""

REST_FACTOR = 4
"""A partner that takes twice the author's time to respond is not asked for this multiple of its response time."""

FAILURE_REST_S = 10.0
"""A partner that has not delivered an announced chunk is not asked for this long."""

MAX_SPARING_S = 8.0
"""The longest pause in the requests to an author, and so the delay that a false announcement can cause."""

MAX_HOLDINGS_BYTES = 2 * MAX_CHUNKS // 8 + 16


@dataclass(frozen=True, slots=True)
class Holdings(Record):
    """The response to HOLDINGS: two bitmaps of chunks, both empty if the peer neither has nor shares the blob.

    Attributes:
        held: the chunks that the peer serves.
        requested: the chunks that are on their way to the peer from the author.
    """

    held: Annotated[bytes, AtMost(MAX_CHUNKS // 8)]
    requested: Annotated[bytes, AtMost(MAX_CHUNKS // 8)]


@dataclass(frozen=True, slots=True)
class Sharing:
    """The nodes that download a blob at the same time.

    Attributes:
        fetchers: their number, with this node and without the author.
        rank: this node's index among them, which selects its stripe.
        partners: the connected ones.
        size_bytes: the blob's size if the chain states it, otherwise 0.
    """

    fetchers: int
    rank: int
    partners: tuple[PeerId, ...]
    size_bytes: int = 0


@dataclass(slots=True)
class Partner:
    """A partner's last announcement.

    Attributes:
        was_polled: whether a first HOLDINGS request has ended.
        is_sharing: whether it has the blob or a running download of it.
    """

    id: PeerId
    held: frozenset[int] = frozenset()
    requested: frozenset[int] = frozenset()
    was_polled: bool = False
    is_sharing: bool = False
    rests_until_s: float = -math.inf


class Swarm:
    """One node's view of a shared download.

    Args:
        sharing: the other fetchers.
        chunks: the blob's number of chunks.
        request: sends HOLDINGS to a peer; raises TransportError.
        is_uploading: whether this node still downloads a peer's own blob.

    Attributes:
        author: the blob's author while this node downloads from it directly.
        latency_s: the time that the author's last response took; 0 before the first.
    """

    def __init__(
        self,
        sharing: Sharing,
        chunks: int,
        request: Callable[[PeerId], Awaitable[Holdings]],
        is_uploading: Callable[[PeerId], bool],
    ) -> None:
        self.partners = {peer: Partner(peer) for peer in sharing.partners}
        self.author: PeerId | None = None
        self.latency_s = 0.0
        self._chunks = chunks
        self._request = request
        self._is_uploading = is_uploading
        self._heard_s = trio.current_time()
        self._spared_since_s = math.inf
        self._forwarded_s = 0.0
        # Nodes without partners all fetch in the same order, so that their relay's cache serves them.
        count, rank = (sharing.fetchers, sharing.rank) if sharing.partners else (1, 0)
        stripes = _split(range(chunks), count)
        self.stripe = stripes[rank]
        self._preference = {index: position for position, index in enumerate(_fetch_order(stripes, rank))}
        self._copies: Counter[int] = Counter()

    async def poll(self, partner: Partner, on_change: Callable[[], None]) -> None:
        """Keep a partner's announcement current until cancelled."""
        previous = None
        while True:
            try:
                holdings = await self._request(partner.id)
            except TransportError:
                holdings = Holdings(b"", b"")
            if holdings != previous:
                self._note_holdings(partner, holdings)
                on_change()
            previous = holdings
            is_downloading = partner.is_sharing and len(partner.held) < self._chunks
            await trio.sleep(POLL_S if is_downloading else IDLE_POLL_S)

    def _note_holdings(self, partner: Partner, holdings: Holdings) -> None:
        self._copies.subtract(partner.held | partner.requested)
        partner.held, partner.requested = self._indexes(holdings.held), self._indexes(holdings.requested)
        self._copies.update(partner.held | partner.requested)
        partner.was_polled, partner.is_sharing = True, bool(holdings.held)

    def _indexes(self, bits: bytes) -> frozenset[int]:
        return frozenset(index for index in range(self._chunks) if has_bit(bits, index))

    def priority(self, index: int) -> tuple[int, int]:
        """The sort key of a chunk: the author is asked for the lowest first."""
        return self._copies[index], self._preference[index]

    def may_forward(self, partner: Partner) -> bool:
        """Whether to ask a partner for chunks now. Its own update comes first: a slow validator forwards none."""
        is_busy = self.author is not None and self._is_uploading(partner.id)
        return not is_busy and trio.current_time() >= partner.rests_until_s

    def offers_any(self, chunks: Collection[int]) -> bool:
        """Whether a partner can be asked for one of these chunks."""
        return any(self.may_forward(one) and not one.held.isdisjoint(chunks) for one in self.partners.values())

    def spares_author(self, index: int) -> bool:
        """Whether to wait for a partner's copy of the rarest chunk.

        The first such wait starts the only pause. It lasts two of the author's response times, and then as long as
        the partners respond more often than the author would.
        """
        forwarders = filter(self.may_forward, self.partners.values())
        if not any(index in partner.held or index in partner.requested for partner in forwarders):
            return False
        if not self.latency_s:  # the response to the first request, which is never held back, ends this wait
            return True
        now_s = trio.current_time()
        self._spared_since_s = min(self._spared_since_s, now_s)
        return now_s < self._spared_since_s + min(MAX_SPARING_S, 2 * self.latency_s + self._forwarded_s)

    def note_response(self, peer: PeerId, latency_s: float) -> None:
        """Record the time that a request for chunks took."""
        now_s = trio.current_time()
        if peer == self.author:
            self.latency_s, self._heard_s = max(latency_s, 1e-6), now_s
        elif self.author is not None and peer in self.partners:
            if latency_s > 2 * max(self.latency_s, now_s - self._heard_s):
                self.partners[peer].rests_until_s = now_s + REST_FACTOR * latency_s
            elif now_s >= self._spared_since_s:
                self._forwarded_s += self.latency_s / INITIAL_WINDOW


def _split(chunks: range, count: int) -> list[range]:
    return [chunks[len(chunks) * part // count : len(chunks) * (part + 1) // count] for part in range(count)]


def _fetch_order(stripes: list[range], rank: int) -> list[int]:
    """A node's own stripe, then its part of each other stripe, whose fetcher may be offline, then the rest."""
    others = stripes[rank + 1 :] + stripes[:rank]
    parts = [_split(stripe[::-1], len(others))[distance] for distance, stripe in enumerate(others)]
    return list(dict.fromkeys(chain(stripes[rank], *parts, *others)))
