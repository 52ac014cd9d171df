"""Which time a new block may have, and when one is wanted: wrong clocks cost time and stop nothing.

Each node has two clocks to judge a time by: its own, and the chain's, which goes on from the times of blocks at the
speed at which time passes here. While clocks are right both show the same. A wrong one makes its node a bad leader, but
no bad voter. When clocks were ahead and are corrected, the chain's time goes on at half speed until they have caught
up: it doesn't stand still, since learning rounds live by it.

Nothing here decides whether a block is valid: it is what a leader writes, and what a validator prevotes.
"""

from dataclasses import dataclass
from typing import Self

from bflnode.consensus.chain.genesis import Parameters

MAX_DOUBLINGS = 40
"""Of the tolerance for old blocks: from a millisecond on that is longer than any clock is wrong."""


@dataclass(frozen=True, slots=True)
class BlockClock:
    """A snapshot of a node's clocks, from which it proposes and checks the next block's timestamp.

    Attributes:
        parameters: the chain's parameters.
        clock_ms: the node's wall clock, which may jump.
        parent_ms: the header time of the last block.
        chain_then_ms: this node's reading of the chain's clock when that block was decided.
        passed_ms: the time since that decision, by a monotonic clock.
    """

    parameters: Parameters
    clock_ms: int
    parent_ms: int
    chain_then_ms: int
    passed_ms: int

    @classmethod
    def at_start(cls, parameters: Parameters, clock_ms: int, parent_ms: int) -> Self:
        """When a node starts: it knows of the past only what its clock says.

        Where that is behind the parent the chain's clock is, too, as far as the tolerance allows: else a hostile leader
        could gain the tolerance again with each restart.
        """
        then_ms = min(parent_ms, max(clock_ms, parent_ms - parameters.clock_tolerance_ms))
        return cls(parameters, clock_ms, parent_ms, then_ms, max(0, clock_ms - parent_ms))

    @property
    def chain_ms(self) -> int:
        """What the chain's clock shows."""
        return self.chain_then_ms + self.passed_ms

    def chain_after_ms(self, time_ms: int) -> int:
        """What the chain's clock shows once a block with this time is decided.

        It follows only a time that it is further from than the tolerance. So leaders that write the latest time, one
        after the other, gain the tolerance once: what somebody honest accepted takes nobody's clock ahead of its own.
        """
        tolerance_ms = self.parameters.clock_tolerance_ms
        return min(max(self.chain_ms, time_ms - tolerance_ms), time_ms + tolerance_ms)

    def accepts(self, time_ms: int, round_: int) -> bool:
        """Whether to prevote a first proposal with this time: within the tolerance of a clock, or between the two.

        Blocks may be older in later rounds, twice as much in each: a slow uplink needs it, and validators whose clocks
        are too far apart to agree on any time. They may not be further ahead, lest deadlines come early.
        """
        tolerance_ms = self.parameters.clock_tolerance_ms
        earliest_ms = min(self.clock_ms, self.chain_ms) - (tolerance_ms << min(round_, MAX_DOUBLINGS))
        return earliest_ms <= time_ms <= max(self.clock_ms, self.chain_ms) + tolerance_ms

    def proposed_ms(self, round_: int = 0) -> int:
        """The time of a block that this node makes now: its clock's, unless that is behind the parent.

        Later rounds are careful, as somebody's clock may be wrong. One that is ahead of the chain's doesn't count; and
        less is added to the parent's time in each, since for who has just started none has passed yet.
        """
        clock_ms = min(self.clock_ms, self.chain_ms) if round_ else self.clock_ms
        return max(clock_ms, self.parent_ms + max(1, self.passed_ms >> 1 + 2 * round_))

    @property
    def expected_ms(self) -> int:
        """The time that a block would get now, as far as this node can tell: only its own clock may be ahead.

        The parent is older than its decision by what agreement took, which is less than a time-out.
        """
        return min(self.proposed_ms(), self.parent_ms + self.passed_ms + self.parameters.vote_timeout_ms)

    def work_in_ms(self, deadline_ms: int | None) -> int:
        """How long until a block is wanted although no transaction waits: for a deadline of the state, or a heartbeat.

        The heartbeat goes by no clock that can be set: one that is ahead would make blocks without end.
        """
        heartbeat_in_ms = self.parameters.heartbeat_ms - self.passed_ms
        return heartbeat_in_ms if deadline_ms is None else min(heartbeat_in_ms, deadline_ms - self.expected_ms)
