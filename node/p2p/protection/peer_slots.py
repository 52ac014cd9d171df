"""Allocates peer slots by priority, so that unknown peers cannot crowd out wanted ones. No I/O.

    RESERVED   a configured peer or a validator: always gets a slot, if necessary an unknown peer's
    MEMBER     has an account on the chain: takes an unknown peer's slot if all are in use
    STRANGER   an unknown peer that has completed the hello handshake, as anybody may
    NEW        has not completed it yet: gets one of a few extra slots until then

`p2p.peers` assigns the priorities. `ConnectionGater` counts sockets before their peers are identified, and keeps the
last ones for the hosts of reserved peers.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum

from bflnode.node.p2p.transport.hosts import source_of
from bflnode.node.p2p.transport.streams import PeerId, PeerSession

HELLO_GRACE_S = 2.0
"""A connection without hello for so long gives way to the next one where the node is full: a hello takes a few round
trips, and who holds places by saying nothing must not keep a validator from saying one."""

USUAL_CONNECTIONS = 2
"""Two after a simultaneous dial: a peer that has more gives way to one that has none, where connections are short."""

MAX_RESERVED_PEERS = 256
"""Peers for whose hosts sockets are kept free, of those worth least the one that was named first gives way."""

MAX_HOSTS_PER_PEER = 4
"""Their hosts, the one named first gives way: an account could come from everywhere, and push out all others."""


class PeerPriority(IntEnum):
    """A peer's priority for a slot, in ascending order."""

    NEW = 0
    STRANGER = 1
    MEMBER = 2
    RESERVED = 3


@dataclass(frozen=True, slots=True)
class Placement:
    """What becomes of a new connection.

    Attributes:
        refusal: why it is refused; None where it is taken.
        displaced: the peer that has to go for it.
    """

    refusal: str | None = None
    displaced: PeerId | None = None


class PeerSlots:
    """Decides whether a new connection gets a peer slot, and which peer it displaces.

    Args:
        max_peers: slots for peers that have completed the hello handshake, not counting reserved peers.
        beside: extra slots for peers that have not completed it yet.
        clock: returns the time in seconds.

    Attributes:
        priority_of: returns the priority of any peer, connected or not.
        followers: returns the number of connected members in follower slots, which add to `max_peers`.
    """

    def __init__(
        self, max_peers: int, beside: int, priority_of: Callable[[PeerId], PeerPriority], clock: Callable[[], float]
    ) -> None:
        self.priority_of = priority_of
        self.followers: Callable[[], int] = lambda: 0
        self._max_peers = max_peers
        self._beside = beside
        self._clock = clock
        self._hosts: dict[PeerId, tuple[str, ...]] = {}

    def reserve_host(self, host: str, peer: PeerId) -> None:
        """Keep sockets free for what comes from an IP address of a peer."""
        host = source_of(host)
        hosts = [known for known in self._hosts.pop(peer, ()) if known != host]
        if len(self._hosts) >= MAX_RESERVED_PEERS:
            del self._hosts[min(self._hosts, key=self.priority_of)]
        self._hosts[peer] = (*hosts, host)[-MAX_HOSTS_PER_PEER:]

    def release_hosts(self, peer: PeerId) -> None:
        """Keep no sockets free for a peer."""
        self._hosts.pop(peer, None)

    def is_reserved_host(self, host: str) -> bool:
        """Whether sockets are kept free for an IP address."""
        return any(host in hosts for hosts in self._hosts.values())

    def judge(
        self, peer: PeerId, sessions: Mapping[PeerId, PeerSession], connections: Counter[PeerId], most: int
    ) -> Placement:
        """Whether a new connection is taken.

        Args:
            peer: whose it is.
            sessions: connected peers.
            connections: how many each peer has, the new one included.
            most: connections in all, beyond which a reserved peer takes another's place.
        """
        priorities = {known: self.priority_of(known) for known in sessions}
        others = {known for known, priority in priorities.items() if priority is not PeerPriority.RESERVED}
        followers = self.followers()
        if self.priority_of(peer) is PeerPriority.RESERVED:
            if connections.total() <= most + USUAL_CONNECTIONS * followers or not others:
                return Placement()
            return Placement(displaced=min(others, key=lambda known: (priorities[known], -sessions[known].started_at)))
        total = sum(connections[known] for known in others | {peer})
        places = self._max_peers + followers
        is_new, most_others = peer not in sessions, places + self._beside
        if total <= places + most_others and (not is_new or len(others) < most_others):
            return Placement()
        displaced = self._dispensable(others, priorities, sessions, connections) if is_new else None
        if displaced is None:
            return Placement(f"full: there are {places} peers already")
        return Placement(displaced=displaced)

    def _dispensable(
        self,
        others: set[PeerId],
        priorities: Mapping[PeerId, PeerPriority],
        sessions: Mapping[PeerId, PeerSession],
        connections: Counter[PeerId],
    ) -> PeerId | None:
        """Who gives way to a new peer: the one that has said no hello for longest, else one with many connections."""
        latest = self._clock() - HELLO_GRACE_S
        late = [
            known for known in others if priorities[known] is PeerPriority.NEW and sessions[known].started_at <= latest
        ]
        greedy = [known for known in others if connections[known] > USUAL_CONNECTIONS]
        if late:
            return min(late, key=lambda known: sessions[known].started_at)
        return min(greedy, key=lambda known: (priorities[known], -connections[known]), default=None)
