"""Followers in the simulator: the product's `Sources` chooses peers, as `bflnode.node.sync.following` has it do."""

from dataclasses import dataclass
from functools import cache

from bflnode.consensus.chain.block import Block, BlockCommit
from bflnode.consensus.codec.types import AccountId
from bflnode.node.sync.sources import Sources, Timing

from .network import Pending
from .simulated_chain import Decided
from .simulated_node import MAX_BLOCKS_IN_ANSWER, SimulatedNode

TIMING = Timing(probe_s=1.0, first_probe_s=0.25, lag_s=0.6, claim_s=8.0, memory_s=40.0)
"""The product's intervals, shortened as the simulated chain's time-outs are."""


@dataclass(frozen=True, slots=True)
class Follow:
    """A FOLLOW request. The response stands for block sync as well: it brings the blocks that the sender lacks."""

    height: int
    wants_blocks: bool


@dataclass(frozen=True, slots=True)
class Subscribed:
    """The response to a request for blocks."""

    height: int


@dataclass(frozen=True, slots=True)
class Pushed:
    """A final block from a source."""

    decided: Decided


class Following(SimulatedNode):
    """A node that follows while it is no validator, and serves followers.

    Attributes:
        withholds: whether it responds to requests but pushes no blocks.
    """

    withholds = False

    def _start(self) -> None:
        self.sources = Sources[int](self.around.random, TIMING, self._seconds())
        self._subscribers: dict[int, None] = {}
        self._subscribed: dict[int, None] = {}
        super()._start()

    @property
    def _peers(self) -> dict[int, AccountId]:
        """Consensus messages and transactions go to validators only."""
        return {number: account for number, account in super()._peers.items() if account in self.chain.validators}

    def _take(self, sender: int, message: object) -> None:
        match message:
            case Follow(height, wants_blocks):
                self._subscribers.pop(sender, None)
                if wants_blocks:
                    self._subscribers[sender] = None
                    self._send(sender, Subscribed(self.chain.height))
                for decided in self.chain.decisions[height:][:MAX_BLOCKS_IN_ANSWER]:
                    self._send(sender, decided)
            case Subscribed(height):
                if sender in self.sources.current and sender not in self._subscribed:
                    self._subscribed[sender] = None
                    self.sources.delivered(sender, height)
            case Pushed(decided):
                self.sources.delivered(sender, decided.block.height)
                super()._take(sender, decided)
                if decided.block.height > self.chain.height + 1:
                    self._ask(sender)
            case _:
                super()._take(sender, message)

    def _apply(self, block: Block, commit: BlockCommit) -> None:
        super()._apply(block, commit)
        for number in () if self.withholds else self._subscribers:
            self._send(number, Pushed(Decided(block, commit)))

    def _send_status(self) -> None:
        if self.account in self.chain.validators:
            super()._send_status()
            return
        connected, height, now_s = self.around.connected(self.number), self.chain.height, self._seconds()
        ranks = {number: 2 for number, account in self._peers.items() if account in connected}
        before, chosen = self.sources.current, self.sources.choose(ranks, height, now_s)
        self._subscribed = {number: None for number in self._subscribed if number in chosen}
        probed = self.sources.probe(ranks, height, now_s, is_block_due=self.machine.is_awake)
        for number in ranks:
            if number == probed or (number not in self._subscribed if number in chosen else number in before):
                self._ask(number)
        if probed is not None and (waiting := self._mempool.candidates()):
            self._broadcast(Pending(waiting))

    def _ask(self, number: int) -> None:
        self._send(number, Follow(self.chain.height, number in self.sources.current))


@cache
def with_following(kind: type[SimulatedNode]) -> type[SimulatedNode]:
    """A kind of node, honest or faulty, in a network with followers."""
    return Following if kind is SimulatedNode else type(f"Following{kind.__name__}", (kind, Following), {})
