"""Followers in the simulator: the product's `Follower`, `Sources` and `BlockFeed` run unchanged in virtual time.

Dialling, block sync and the transport are simulated. There are no relays and no peers of older releases.
"""

from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache, lru_cache
from itertools import count
from types import SimpleNamespace
from unittest.mock import patch

from bflnode.consensus.chain.block import ProposalMessage, Vote
from bflnode.node.p2p.messages import MAX_FINAL_BLOCK_BYTES, MAX_PUSH_BYTES, FinalBlock, PushedBlock
from bflnode.node.p2p.network import TransportError
from bflnode.node.p2p.protection.peer_slots import PeerPriority
from bflnode.node.sync import following
from bflnode.node.sync.block_feed import BlockFeed
from bflnode.node.sync.sources import Timing

from .network import Pending
from .simulated_chain import Decided
from .simulated_node import SimulatedNode
from .violations import FollowerError
from .virtual_trio import Event, Task, move_on_after, virtual_trio

TIMING = Timing(probe_s=1.0, first_probe_s=0.25, lag_s=0.6, claim_s=8.0, memory_s=40.0)
"""The product's intervals, shortened as the simulated chain's time-outs are."""

REVIEW_S, REQUEST_TIMEOUT_S, RETRY_S = 0.25, 0.5, 0.25

DIAL_MS = 250
"""How long a node takes at most to connect, or to notice a broken connection."""


@contextmanager
def simulated_followers(world):
    """The followers of this world use its time and randomness. Each pushed block is decoded once for all of them."""
    with patch.multiple(
        following,
        trio=virtual_trio(world.scheduler),
        random=SimpleNamespace(Random=lambda: world.around.random),
        FinalBlock=SimpleNamespace(from_bytes=lru_cache(maxsize=16)(FinalBlock.from_bytes)),
        TIMING=TIMING,
        REVIEW_S=REVIEW_S,
        REQUEST_TIMEOUT_S=REQUEST_TIMEOUT_S,
        RETRY_S=RETRY_S,
    ):
        yield


@dataclass(frozen=True, slots=True)
class Request:
    """A FOLLOW request. `serial` ascends on its connection."""

    connection: int
    serial: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Response:
    serial: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Pushed:
    """A final block from a source."""

    height: int
    data: bytes


class Connections:
    """Every node dials the validators of the genesis and of its own last block. A cut in one direction disconnects."""

    def __init__(self, around, nodes):
        self._around, self._nodes = around, nodes
        self._open = {}
        self._serials = count()

    def review(self):
        around, nodes, wanted = self._around, self._nodes, {}
        cut, founders = around.network.cut, around.ledger.start.validators

        @cache
        def dialled(point):
            return [n for n, node in nodes.items() if node.account in point.validators or node.account in founders]

        for one, node in nodes.items():
            for other in dialled(node.chain.point) if node.is_up else ():
                if one != other and nodes[other].is_up and (one, other) not in cut and (other, one) not in cut:
                    low, high = min(one, other), max(one, other)
                    wanted[low, high] = nodes[low].incarnation, nodes[high].incarnation
        for (one, other), incarnations in self._open.items():
            if wanted.get((one, other)) != incarnations:
                nodes[one].disconnect(other)
                nodes[other].disconnect(one)
        for (one, other), incarnations in wanted.items():
            if self._open.get((one, other)) != incarnations:
                serial = next(self._serials)
                nodes[one].connect(other, serial)
                nodes[other].connect(one, serial)
        self._open = wanted
        around.scheduler.after(DIAL_MS, self.review)


class Parts:
    """One process's chain, network, peers, driver, synchroniser and relays, as far as `Follower` uses them."""

    discovery = SimpleNamespace(book=SimpleNamespace(sample=lambda _: ()))
    weak_subjectivity = SimpleNamespace(may_follow=lambda _: True)

    def __init__(self, node):
        self._node = node
        self.own_account = node.account
        self.changed = Event()
        self.connections, self.peers, self.heights, self.answered, self.awaited = {}, {}, {}, {}, {}
        self._serials = count(1)

    tree = property(lambda self: self._node.chain.tree)
    height = property(lambda self: self._node.chain.height)
    machine = property(lambda self: self._node.machine)

    def accounts(self):
        return {number: peer.account for number, peer in self.peers.items()}

    def get(self, peer):
        return self.peers.get(peer)

    def all(self):
        return self.peers.values()

    def priority_of(self, peer):
        return PeerPriority.MEMBER

    def subscribers(self):
        return ()

    def notice(self, peer, height):
        self.heights[peer] = height

    note_height = notice

    async def set_gossip(self, *, is_enabled):
        """Gossip is not simulated."""

    async def adopt(self, final, *, is_fresh):
        self._node._take_decided(Decided(final.block, final.commit))
        self._node.counts["pushed blocks applied"] += 1

    def punish(self, peer, reason):
        self._node.counts["forged blocks refused"] += 1
        if peer not in self._node.forgers:
            raise FollowerError(f"node {self._node.number} punishes the honest node {peer}: {reason}")

    def push(self, peer, protocol, data):
        node = self._node
        if node.number in node.forgers:
            data = _without_quorum(data)
        if not node.withholds:
            node._send(peer, Pushed(self.height, data))

    async def request(self, peer, protocol, data, *, timeout_s, max_response_bytes):
        serial, answered = next(self._serials), Event()
        self.awaited[serial] = answered
        self._node._send(peer, Request(self.connections.get(peer), serial, data))
        with move_on_after(timeout_s):
            await answered.wait()
        del self.awaited[serial]
        if not answered.is_set:
            raise TransportError("no response")
        return answered.data


@lru_cache(maxsize=4)
def _without_quorum(data):
    pushed = PushedBlock.from_bytes(data, max_bytes=MAX_PUSH_BYTES)
    final = FinalBlock.from_bytes(pushed.final, max_bytes=MAX_FINAL_BLOCK_BYTES)
    forged = replace(final, commit=replace(final.commit, signatures=()))
    return replace(pushed, final=forged.to_bytes()).to_bytes()


class Following(SimulatedNode):
    """A node that follows while it is no validator, and serves followers.

    Attributes:
        withholds: whether it responds to requests but pushes no blocks.
        forgers: the nodes that push blocks without a quorum.
        counts: what it did as a follower, over all its restarts.
        received: the senders of consensus messages and of pushed blocks, for whoever checks the traffic.
    """

    withholds = False
    forgers = frozenset()

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.counts = Counter()
        self.received = None

    def _start(self):
        self.parts = parts = Parts(self)
        self.feed = BlockFeed(parts, parts, parts, lambda: self.machine)
        roles = dict.fromkeys(("chain", "network", "peers", "consensus", "block_sync", "relays"), parts)
        self.follower = following.Follower(following.FollowerParts(feed=self.feed, awaited_sites=tuple, **roles))
        self._published = self.chain.height
        Task(self, self.follower.run)
        super()._start()

    def connect(self, peer, connection):
        self.parts.connections[peer] = connection
        self.parts.peers[peer] = SimpleNamespace(account=self.around.accounts[peer], addresses=())
        self.follower.greeted()

    def disconnect(self, peer):
        for known in (self.parts.connections, self.parts.peers, self.parts.heights, self.parts.answered):
            known.pop(peer, None)
        self.feed.forget(peer)
        self.follower.forget(peer)

    @property
    def _peers(self):
        return self.follower.consensus_peers()

    def _send(self, receiver, message):
        if receiver in self.parts.peers:
            super()._send(receiver, message)

    def _broadcast(self, message):
        for number in (isinstance(message, Pending) and self.follower.transaction_peers()) or self._peers:
            self._send(number, message)

    def _take(self, sender, message):
        parts = self.parts
        if sender not in parts.peers:
            return
        if self.received is not None and isinstance(message, Vote | ProposalMessage | Pushed):
            self.received.append((sender, message))
        match message:
            case Request(connection, serial, data):
                if connection == parts.connections[sender] and serial > parts.answered.get(sender, 0):
                    parts.answered[sender] = serial
                    self._send(sender, Response(serial, self.feed.answer(sender, data, parts.notice)))
            case Response(serial, data):
                if serial in parts.awaited:
                    parts.awaited[serial].data = data
                    parts.awaited[serial].set()
            case Pushed(_, data):
                self.follower.take_block(sender, data)
            case _:
                super()._take(sender, message)

    def _begin_height(self):
        if self.chain.height > self._published:
            self._published, decided = self.chain.height, self.chain.decisions[-1]
            self.feed.publish(decided.block, decided.commit)
            changed, self.parts.changed = self.parts.changed, Event()
            changed.set()
        super()._begin_height()

    def _look_for_leader(self, timeout):
        if self.account in self.chain.validators:
            super()._look_for_leader(timeout)

    def _send_status(self):
        """Block sync asks only a peer that the product has reported to be ahead."""
        if ahead := [peer for peer, height in self.parts.heights.items() if height > self.chain.height]:
            self.counts["block sync requests"] += 1
            self._send(self.around.random.choice(ahead), self.machine.status())
        if self._peers:
            super()._send_status()


@cache
def with_following(kind: type[SimulatedNode]) -> type[SimulatedNode]:
    """A kind of node, honest or faulty, in a network with followers."""
    return Following if kind is SimulatedNode else type(f"Following{kind.__name__}", (kind, Following), {})
