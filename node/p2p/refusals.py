"""Why connections didn't become peers: kept for the operator, and told the log once, with what to do."""

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from bflnode.consensus.codec.rejection import Reason

from .network import PeerId

_log = logging.getLogger(__name__)

MAX_REFUSALS = 64
"""Refusals kept for the operator, oldest dropped first; one for each peer."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why a connection didn't become a peer.

    Attributes:
        at_ms: when, since the epoch.
        by_us: whether this node refused, or the other one.
        reason: what was said, and what to do.
    """

    peer: PeerId
    at_ms: int
    by_us: bool
    reason: str


class Refusals:
    """The last refusals, one for each peer.

    Args:
        now_ms: the wall clock.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._refusals: deque[Refusal] = deque(maxlen=MAX_REFUSALS)
        self._said: set[tuple[PeerId, bool, str]] = set()

    def all(self) -> tuple[Refusal, ...]:
        """Those that are kept, the newest last."""
        return tuple(self._refusals)

    def clear(self, peer: PeerId) -> None:
        """Drop the refusal of a peer: its cause is over."""
        self._refusals = deque((known for known in self._refusals if known.peer != peer), maxlen=MAX_REFUSALS)

    def note(self, peer: PeerId, reason: str, *, by_us: bool) -> None:
        """Tell the operator, once for each peer and reason; what a peer says is only its claim."""
        known = next((refusal for refusal in self._refusals if refusal.peer == peer), None)
        if known is not None:
            self._refusals.remove(known)
        self._refusals.append(Refusal(peer, self._now_ms(), by_us, reason))
        news = (peer, by_us, reason)
        is_news = news not in self._said
        if is_news and len(self._said) >= 4 * MAX_REFUSALS:
            self._said.clear()
        self._said.add(news)
        level = logging.WARNING if is_news else logging.DEBUG
        _log.log(level, "refused peer %s: %s" if by_us else "peer %s refused us: %s", peer, reason)


def advice_on(reason: str) -> str:
    """What an operator can do about a refused hello."""
    if reason.startswith(Reason.WRONG_CHAIN):
        return (
            "; the two nodes have different genesis files: `bflnode doctor MULTIADDR` says where they differ, and "
            "config/genesis.json has to be the same"
        )
    if reason.startswith(Reason.DUPLICATE):
        return "; stop one of the two nodes: they would double-sign"
    if reason.startswith(Reason.LIMIT):
        return "; its operator may raise p2p.max_peers, or name this node in p2p.persistent_peers"
    return ""
