"""Which peers a follower gets final blocks from, and when it asks others whether it has missed any.

Pure, for `following` and the simulator: time and randomness are passed in. Blocks are made on demand, so a silent
source looks like an idle chain. The follower therefore probes its other peers in turn, and replaces a source that has
not sent a block which the follower got elsewhere.
"""

import math
from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from random import Random
from typing import Generic, TypeVar

SOURCES = 2
"""Peers that push each block: the failure of one causes no delay."""

Peer = TypeVar("Peer", bound=Hashable)


@dataclass(frozen=True, slots=True)
class Timing:
    """A follower's intervals, in seconds.

    Attributes:
        probe_s: between probes. Each silent or withholding peer in a row delays a block by this long at most.
        first_probe_s: until the first probe when a block is due; later pauses double up to `probe_s`.
        lag_s: how long after this node a source may have a block.
        claim_s: how long a source may claim a height that this node does not reach.
        memory_s: how long a failure puts a peer behind all others.
    """

    probe_s: float = 8.0
    first_probe_s: float = 2.0
    lag_s: float = 5.0
    claim_s: float = 60.0
    memory_s: float = 300.0


@dataclass(slots=True)
class _Source:
    """A source's last height, and since when it has been behind or ahead of this node."""

    height: int
    owed_height: int = 0
    behind_since_s: float = math.inf
    ahead_since_s: float = math.inf


class Sources(Generic[Peer]):
    """The sources of one follower.

    Candidates are given with a rank, higher for better: validators come before other nodes. The order among equals is
    random but stable, which spreads the followers evenly over the validators.
    """

    def __init__(self, random: Random, timing: Timing, now_s: float) -> None:
        self._random = random
        self._timing = timing
        self._sources: dict[Peer, _Source] = {}
        self._order: dict[Peer, float] = {}
        self._failed_s: dict[Peer, float] = {}
        self._probed_s: dict[Peer, float] = {}
        self._last_probe_s = now_s
        self._probes = 0
        self._height = 0
        self._due_probe_s = math.inf
        self._due_pause_s = timing.first_probe_s

    @property
    def current(self) -> tuple[Peer, ...]:
        """The peers that should push blocks now."""
        return tuple(self._sources)

    def delivered(self, peer: Peer, height: int) -> None:
        """A source has pushed a block, or has begun its subscription at this height."""
        if source := self._sources.get(peer):
            source.height = max(source.height, height)

    def fail(self, peer: Peer, now_s: float) -> None:
        """A peer sent an invalid block or did not respond: prefer all others for a while."""
        self._failed_s[peer] = now_s
        self._sources.pop(peer, None)

    def choose(self, candidates: Mapping[Peer, int], height: int, now_s: float) -> tuple[Peer, ...]:
        """Replace the sources that have failed or left; `height` is that of this node's last block."""
        for peer, source in tuple(self._sources.items()):
            if self._has_failed(source, height, now_s):
                self.fail(peer, now_s)
        oldest_s = now_s - self._timing.memory_s
        self._failed_s = {peer: at_s for peer, at_s in self._failed_s.items() if at_s > oldest_s}
        self._order = {peer: self._order.get(peer) or self._random.random() for peer in candidates}

        def cost(peer: Peer) -> tuple[float, int, float]:
            return self._failed_s.get(peer, -math.inf), -candidates[peer], self._order[peer]

        best = sorted(candidates, key=cost)[:SOURCES]
        self._sources = {peer: self._sources.get(peer) or _Source(height) for peer in best}
        return self.current

    def _has_failed(self, source: _Source, height: int, now_s: float) -> bool:
        if source.height >= source.owed_height:
            source.owed_height = height
            source.behind_since_s = now_s if source.height < height else math.inf
        source.ahead_since_s = min(source.ahead_since_s, now_s) if source.height > height else math.inf
        timing = self._timing
        return now_s > min(source.behind_since_s + timing.lag_s, source.ahead_since_s + timing.claim_s)

    def probe_soon(self) -> None:
        """Make the next probe due at once."""
        self._last_probe_s = -math.inf

    def probe(self, candidates: Mapping[Peer, int], height: int, now_s: float, *, is_block_due: bool) -> Peer | None:
        """The peer to ask for its height now, if any: each in turn, and a source only if there is no other."""
        if height != self._height or not is_block_due:
            self._height, self._due_probe_s, self._due_pause_s = height, math.inf, self._timing.first_probe_s
        if is_block_due:
            self._due_probe_s = min(self._due_probe_s, now_s + self._due_pause_s)
        if not candidates or now_s < min(self._last_probe_s + self._timing.probe_s, self._due_probe_s):
            return None
        self._last_probe_s, self._due_probe_s = now_s, math.inf
        self._due_pause_s = min(2 * self._due_pause_s, self._timing.probe_s)
        self._probed_s = {peer: at_s for peer, at_s in self._probed_s.items() if peer in candidates}
        others = [peer for peer in candidates if peer not in self._sources] or list(candidates)
        self._probes += 1
        if self._probes % 2:  # every other time one of the best: many strangers must not delay a validator's turn
            best = max(candidates[peer] for peer in others)
            others = [peer for peer in others if candidates[peer] == best]
        chosen = min(others, key=lambda peer: (self._probed_s.get(peer, -math.inf), self._order.get(peer, 0.0)))
        self._probed_s[chosen] = now_s
        return chosen
