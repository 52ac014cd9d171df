"""What nodes tell each other of where they are in agreement, and what somebody gets who lacks something.

Messages of agreement are sent once and may be lost: whoever waits for a decision says what it has, and gets the rest.
"""

import random
from collections.abc import Callable

import trio

from bflnode.consensus.codec.types import MAX_VALIDATORS
from bflnode.consensus.tendermint.machine import Machine
from bflnode.consensus.tendermint.messages import MAX_MISSING_VOTES, ConsensusStatus
from bflnode.node.p2p.messages import CERTIFICATES, PROPOSALS, STATUS, Certificate
from bflnode.node.p2p.network import PeerId
from bflnode.node.p2p.transport.rate_limits import Rate, RateLimits

from .callbacks import DriverCallbacks

BUSY_STATUS_S = 1.0
"""How often a node that waits for a decision tells some peers what it has: never before half of a vote's time-out."""

BUSY_STATUS_PEERS = 2
"""Peers that are asked at once, drawn anew each time: each sends all that is missing. Asking all of twenty gave a slow
network nineteen copies of each late vote, which kept it slow: it decided nothing in nine minutes."""

IDLE_STATUS_S = 5.0
IDLE_STATUS_PEERS = 8
"""How often a node without work tells some peers where it is, and how many."""

ANSWER_PAUSE_S = 0.2
"""A peer's status is answered this often at most: an answer may be a megabyte, a status is a few bytes."""

ANSWERED_VOTES, ANSWERED_PROPOSALS = "votes in answers", "proposals in answers"
ANSWERS = {
    ANSWERED_VOTES: Rate(per_s=50, burst=2 * MAX_MISSING_VOTES, unit_bytes=1, drops=True),
    ANSWERED_PROPOSALS: Rate(per_s=1, burst=16, unit_bytes=256 * 1024, drops=True),
}
"""Votes, and quarters of a megabyte of proposals, that a peer gets in answers. Two full answers at once, then less than
it takes from us: to say again and again that one has nothing costs nothing, and sixty peers that did took all time."""


class StatusExchange:
    """Sends this node's consensus status to peers, and answers theirs with the votes and proposals that they lack."""

    def __init__(self, callbacks: DriverCallbacks, machine: Callable[[], Machine], vote_timeout_ms: int) -> None:
        """For `machine`, that of the current height, whose votes wait for `vote_timeout_ms`."""
        self._callbacks = callbacks
        self._machine = machine
        self._busy_s = vote_timeout_ms / 2000
        self._answered_s: dict[PeerId, float] = {}
        self._answers = RateLimits(ANSWERS, trio.current_time)

    def begin(self) -> None:
        """A new height has begun: everybody may ask again."""
        self._answered_s.clear()

    def answer(self, status: ConsensusStatus, sender: PeerId) -> None:
        """Send a peer what it lacks at this height, with many votes in one message, or tell it that it is behind."""
        machine, now_s = self._machine(), trio.current_time()
        if status.height > machine.height or now_s < self._answered_s.get(sender, 0.0) + ANSWER_PAUSE_S:
            return
        self._answered_s[sender] = now_s
        if status.height < machine.height:
            self._callbacks.push(sender, STATUS, machine.status().to_bytes())
            return
        missing = machine.missing(status)
        if missing.votes and self._answers.delay_s(sender, ANSWERED_VOTES, len(missing.votes)) is not None:
            for start in range(0, len(missing.votes), MAX_VALIDATORS):
                votes = Certificate(missing.votes[start : start + MAX_VALIDATORS])
                self._callbacks.push(sender, CERTIFICATES, votes.to_bytes())
        for message in missing.proposals:
            if self._answers.delay_s(sender, ANSWERED_PROPOSALS, len(message.block.encoded)) is not None:
                self._callbacks.push(sender, PROPOSALS, message.to_bytes())

    async def tell(self) -> None:
        """Tell peers where this node is: some, and often, while a decision is late; else more, but seldom."""
        while True:
            before = (self._machine().height, self._machine().is_awake)
            pause_s = max(BUSY_STATUS_S, self._busy_s) if self._machine().is_awake else IDLE_STATUS_S
            await trio.sleep(pause_s * random.uniform(0.8, 1.2))
            machine = self._machine()
            if before != (machine.height, machine.is_awake):
                continue
            peers, status = list(self._callbacks.peers()), machine.status().to_bytes()
            count = BUSY_STATUS_PEERS if machine.is_awake else IDLE_STATUS_PEERS
            for peer in random.sample(peers, min(count, len(peers))):
                self._callbacks.push(peer, STATUS, status)
