"""Block sync: fetches final blocks from peers that are ahead, until this node has caught up.

Batches are requested from several peers at once, and applied in order (`block_batches`). Each block is verified as
usual: its commit, its execution and its state root. A peer that sends anything else is penalised. One that does not
respond, or delays the others, is skipped for a while; one whose chain starts later is asked only for what it has. Any
remaining peer can take over. `claims` decides whose claimed height is believed.

Old blocks of one batch are appended as a run (`chain.block_run`), with one write and one wake-up of the node's tasks.
A run ends before an invalid block, which then begins the next run and is blamed on its sender.
"""

import logging
import math
import random
import re
from collections.abc import Callable, Iterator

import trio

from bflnode.consensus.chain.block import Block, BlockCommit
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.lightclient.verifier import Trust
from bflnode.consensus.state.tables import current_validators
from bflnode.node.bft.driver import ConsensusDriver
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.messages import (
    BLOCKS,
    MAX_BLOCKS_RESPONSE_BYTES,
    MAX_FINAL_BLOCK_BYTES,
    BlocksRequest,
    FinalBlock,
    FinalBlocks,
)
from bflnode.node.p2p.network import Network, PeerId, RemoteRefusal, TransportError
from bflnode.node.p2p.peers import Peer, Peers
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import MissingError

from .block_batches import LATE_S, Batches, NextBlock
from .claims import Claims
from .weak_subjectivity import WeakSubjectivityCheck

_log = logging.getLogger(__name__)

REQUEST_TIMEOUT_S = 15.0
"""One and a half megabytes of blocks, at the slowest rate worth waiting for."""

SLOW_S = 5.0
SLOWEST_BYTES_PER_S = 100_000
"""A peer that takes longer for a batch than that and its size explain is asked only while nobody quicker is there."""

FAR_BLOCKS = 20
"""A node that lacks more blocks executes learning rounds that others have settled."""

MAX_REQUEST_BYTES = 64

PATIENCE_S = 0.3
"""A node one block behind usually has the votes for it on their way: ask only if it still is after this long."""

MAX_SOURCES = 4
"""Peers asked at once: checking blocks takes longer than fetching them from two."""

REQUESTS_IN_FLIGHT = 2
"""Batches asked for at once from one peer: one travels while the other is read from its disk."""

QUIET_S = 10.0
"""Peers say every few seconds where they are. Where none does for so long, what they push goes astray: they take this
node for another process with the same peer id, as the original of a copied home, and push to that one. Answers come."""

ASK_S = 2.0
"""How often peers are asked then."""

MAX_ASKED = 2

ASK_OPERATOR_S = 30.0
"""How often it is looked again whether an operator has to decide what is followed: a wrong clock may be set."""

FIRST_BLOCK = re.compile(rf"{Reason.PRUNED}: .*\bfirst=(\d{{1,16}})$")
"""How a peer says that its chain starts later, and where."""


class BlockSync:
    """Syncs to the greatest height that a peer claims, as long as blocks back the claim.

    Attributes:
        problem: a message for the operator on why the node cannot catch up; None while it can.
        weak_subjectivity: decides whether blocks that others finalised may be trusted.
    """

    def __init__(
        self,
        chain: Chain,
        network: Network,
        peers: Peers,
        consensus: ConsensusDriver,
        trusted: Trust | None = None,
        *,
        next_snapshot: Callable[[int], int | None],
    ) -> None:
        self.problem: str | None = None
        self.weak_subjectivity = WeakSubjectivityCheck(chain, trusted)
        self._chain = chain
        self._network = network
        self._peers = peers
        self._consensus = consensus
        self._next_snapshot = next_snapshot
        self._noticed = trio.Event()
        self._is_behind = False
        self._claims = Claims(trio.current_time)
        self._first_blocks: dict[PeerId, int] = {}
        self._active: dict[PeerId, trio.CancelScope] = {}
        self._slow: set[PeerId] = set()
        self._changed = trio.Event()
        self._noticed_s = -math.inf

    @property
    def is_syncing(self) -> bool:
        """Whether this node knows of blocks that it doesn't have, and has not had for a moment."""
        return self._is_behind and self.knows_of_more

    @property
    def knows_of_more(self) -> bool:
        """Whether a peer whose word counts has said that there are blocks after this node's last."""
        return self._lacks_more_than(0)

    @property
    def is_far_behind(self) -> bool:
        """Whether this node executes learning rounds that are long over. Claims alone can't make it so."""
        return self._consensus.is_outdated and self._lacks_more_than(FAR_BLOCKS)

    def _lacks_more_than(self, blocks: int) -> bool:
        return self._highest_claim() > self._chain.height + blocks

    def _highest_claim(self) -> int:
        return max((peer.height for peer in self._claims.believed(self._peers.all())), default=0)

    def notice(self, peer: PeerId, height: int) -> None:
        """A peer has final blocks up to a height."""
        self._noticed_s = trio.current_time()
        self._peers.note_height(peer, height)
        self._consider(peer, height)

    def _consider(self, peer: PeerId, height: int) -> None:
        """Wake up if a peer has blocks that this node lacks."""
        if height > self._chain.height and self._claims.may_be_asked(peer):
            self._noticed.set()

    async def run(self) -> None:
        """Catch up whenever a peer is ahead, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._ask_when_quiet)
            await self._follow()

    async def _ask_when_quiet(self) -> None:
        """Ask some peers where they are while none says it by itself."""
        while True:
            await trio.sleep(ASK_S)
            if trio.current_time() < self._noticed_s + QUIET_S:
                continue
            peers = self._peers.ids()
            for peer in random.sample(peers, min(MAX_ASKED, len(peers))):
                await self._peers.ask_again(peer)
                known = self._peers.get(peer)
                if known is not None:
                    self._consider(peer, known.height)

    async def _follow(self) -> None:
        while True:
            self._noticed = trio.Event()
            self._claims.reach(self._chain.height)
            ahead = [peer for peer in self._peers.all() if peer.height > self._chain.height]
            best = max((peer.height for peer in ahead if self._claims.may_be_asked(peer.id)), default=0)
            if best == 0:
                self._is_behind, self.problem = False, self.weak_subjectivity.problem
                with trio.move_on_at(min((self._claims.paused_until_s(peer.id) for peer in ahead), default=math.inf)):
                    await self._noticed.wait()
                continue
            if best == self._chain.height + 1:
                with trio.move_on_after(PATIENCE_S):
                    await self._chain.changed.wait()
                    continue
            self._is_behind = True
            before = self._chain.height
            await self._catch_up()
            if self.weak_subjectivity.problem is not None:
                self._complain(self.weak_subjectivity.problem)
                await trio.sleep(ASK_OPERATOR_S)
            elif self._chain.height == before:
                _log.debug("no peer had block %d, although one advertised it", before + 1)
                self._say_what_is_missing(before + 1)
                await trio.sleep(PATIENCE_S)

    def _say_what_is_missing(self, height: int) -> None:
        """Where the peers' chains all start later, nothing will come of waiting; others may know of no such chain."""
        starts = {peer: first for peer, first in self._first_blocks.items() if self._peers.get(peer) is not None}
        if not starts or any(first <= height for first in starts.values()):
            return
        if self._is_outweighed():
            for peer in starts:
                del self._first_blocks[peer]
                self._fail(peer)
            return
        self._complain(
            f"no peer has block {height}: the peers' chains start at {min(starts.values())}. "
            "Connect to a node that has the whole chain, or start from a snapshot: stop this node, move its folder "
            "data/chain aside, keep data/signer.wal, and run `bflnode start --state-sync HEIGHT:HASH` with a line of "
            "`bflnode snapshot list` at a node that you trust"
        )

    def _complain(self, problem: str) -> None:
        if problem != self.problem:
            _log.warning("%s", problem)
        self.problem = problem

    def _is_outweighed(self) -> bool:
        """Whether those that are ahead have less stake, or are fewer, than those that are no further than this node."""
        stakes = {validator.account: validator.stake for validator in current_validators(self._chain.tree).validators}
        believed = self._claims.believed(self._peers.all())
        ahead = [stakes.get(peer.account, 0) for peer in believed if peer.height > self._chain.height]
        others = [stakes.get(peer.account, 0) for peer in believed if peer.height <= self._chain.height]
        return (sum(others), len(others)) >= (sum(ahead), len(ahead))

    async def _catch_up(self) -> None:
        """Fetch and use blocks until no peer has more, or what they have may not be followed."""
        batches = Batches(self._chain.height + 1)
        self._slow.clear()
        async with trio.open_nursery() as nursery:
            while True:
                block = batches.take(self._chain.height + 1)
                self._hire(nursery, batches, is_waiting=block is None)
                if block is not None:
                    if not await self._use(block, batches):
                        break
                elif self._active:
                    with trio.move_on_after(LATE_S):
                        await self._changed.wait()
                else:
                    break
            nursery.cancel_scope.cancel()

    def _hire(self, nursery: trio.Nursery, batches: Batches, *, is_waiting: bool) -> None:
        """Have as many peers asked as is worth it; one that failed or is slow only while nothing else can be done."""
        for peer in self._candidates(batches):
            is_needed = is_waiting and not self._active
            is_last_resort = self._claims.has_failed(peer.id) or peer.id in self._slow
            if len(self._active) >= MAX_SOURCES or (is_last_resort and not is_needed):
                return
            scope = self._active[peer.id] = trio.CancelScope()
            nursery.start_soon(self._ask, peer.id, batches, scope)

    def _candidates(self, batches: Batches) -> list[Peer]:
        """Peers that may be asked and aren't, best first.

        Identities and claims cost nothing, so those who fail or are slow come last, and strangers after others. The
        highest claim comes first only where a word counts, else whoever has been here longest.
        """
        wanted = self._chain.height + 1
        believed = {peer.id for peer in self._claims.believed(self._peers.all())}
        found = [
            peer
            for peer in self._peers.all()
            if peer.height >= wanted
            and peer.id not in self._active
            and self._claims.may_be_asked(peer.id)
            and self._first_blocks.get(peer.id, 0) <= wanted
            and batches.has_more(peer.height)
        ]

        def rank(peer: Peer) -> tuple[bool, bool, int, int, int]:
            claims, height = self._claims, peer.height if peer.id in believed else 0
            priority = self._peers.priority_of(peer.id)
            return claims.has_failed(peer.id), peer.id in self._slow, claims.failures(peer.id), -priority, -height

        return sorted(found, key=rank)

    def _gives_way(self, peer: PeerId, batches: Batches) -> bool:
        """Let a slow peer go if another is there that may be quicker; else go on with it."""
        self._slow.add(peer)
        others = {*self._active, *(other.id for other in self._candidates(batches))} - self._slow
        if all(map(self._claims.has_failed, others)):
            return False
        _log.debug("%s is slow: trying other peers", peer)
        self._active[peer].cancel()
        return True

    def _fail(self, peer: PeerId) -> None:
        """A peer was of no use: its height was only a claim. Its next word counts again, a few times."""
        known = self._peers.get(peer)
        height = known.height if known is not None else 0
        doubts = self._claims.fail(peer, height)
        if doubts:
            level = logging.INFO if doubts == 1 else logging.DEBUG
            _log.log(level, "%s advertises block %d but serves no blocks: ignoring its height", peer, height)
            self._network.punish(peer, f"it claims height {height}, and gives no blocks")
        self._peers.disbelieve(peer, self._chain.height)
        if peer in self._active:
            self._active[peer].cancel()

    async def _ask(self, peer: PeerId, batches: Batches, scope: trio.CancelScope) -> None:
        """Ask one peer for batches until it has no more that are wanted."""
        try:
            with scope:
                async with trio.open_nursery() as nursery:
                    for _ in range(REQUESTS_IN_FLIGHT):
                        nursery.start_soon(self._ask_in_turn, peer, batches)
        finally:
            del self._active[peer]
            batches.drop_requests(peer)
            self._tell()

    async def _ask_in_turn(self, peer: PeerId, batches: Batches) -> None:
        while (known := self._peers.get(peer)) is not None and batches.has_more(known.height):
            span = batches.claim(peer, known.height, trio.current_time())
            if span is None:
                with trio.move_on_after(LATE_S):
                    await self._changed.wait()
                continue
            since_s = trio.current_time()
            try:
                blocks = await self._request(peer, span)
                late = batches.put(span, peer, blocks)
            except RemoteRefusal as refusal:
                self._note_refusal(peer, refusal)
                return
            except TransportError as error:
                _log.debug("no blocks from %s: %s", peer, error)
                self._fail(peer)
                return
            except Rejection as rejection:
                self._blame(peer, rejection, batches)
                return
            for other in late:
                _log.debug("%s is delaying the sync: skipping it", other)
                self._fail(other)
            self._tell()
            allowed_s = SLOW_S + sum(map(len, blocks)) / SLOWEST_BYTES_PER_S
            is_slow = trio.current_time() > since_s + allowed_s or _is_short(blocks, span, known.height)
            if is_slow and self._gives_way(peer, batches):
                return

    async def _request(self, peer: PeerId, span: range) -> tuple[bytes, ...]:
        response = await self._network.request(
            peer,
            BLOCKS,
            BlocksRequest(span.start, len(span)).to_bytes(),
            timeout_s=REQUEST_TIMEOUT_S,
            max_response_bytes=MAX_BLOCKS_RESPONSE_BYTES,
        )
        blocks = FinalBlocks.from_bytes(response, max_bytes=MAX_BLOCKS_RESPONSE_BYTES).blocks
        if not blocks:
            raise Rejection(
                Reason.WRONG_HEIGHT, fault="it does not have the blocks that it advertises", start=span.start
            )
        return blocks

    def _note_refusal(self, peer: PeerId, refusal: RemoteRefusal) -> None:
        """A peer may say where its chain starts: until this node is there, others are asked."""
        found = FIRST_BLOCK.search(refusal.reason)
        if found is None:
            _log.debug("no blocks: %s", refusal)
            self._fail(peer)
            return
        known = self._peers.ids()
        self._first_blocks = {other: first for other, first in self._first_blocks.items() if other in known}
        self._first_blocks[peer] = int(found[1])
        if peer in self._active:
            self._active[peer].cancel()

    def _blame(self, peer: PeerId, rejection: Rejection, batches: Batches) -> None:
        self._network.punish(peer, f"blocks: {rejection}")
        batches.drop(peer)
        self._fail(peer)
        self._tell()

    async def _use(self, block: NextBlock, batches: Batches) -> bool:
        """Have a block checked and appended, with the old blocks after it. The sender of an invalid one is blamed.

        Returns:
            Whether to go on.
        """
        try:
            final = FinalBlock.from_bytes(block.encoded, max_bytes=MAX_FINAL_BLOCK_BYTES)
            if final.block.height != block.height:
                raise Rejection(Reason.WRONG_HEIGHT, height=final.block.height, expected=block.height)
            if not self.weak_subjectivity.may_follow(final):
                return False
            later = block.later[: self._run_end(block.height) - block.height]
            await self._consensus.adopt(final, later=_decoded(later) if later else None)
        except Rejection as rejection:
            self._blame(block.peer, rejection, batches)
            batches.want(block.height)
        else:
            self._claims.give(block.peer)
            if self._chain.height >= block.height + len(block.later):  # there is room for another batch
                self._tell()
        return True

    def _run_end(self, first: int) -> int:
        """The last height that a run from `first` may reach.

        Runs only skip states in which the node `is_far_behind`, and starts no duty. A snapshot needs its own state.
        """
        last_safe = self.weak_subjectivity.last_unquestioned
        ends = (self._highest_claim() - FAR_BLOCKS, self._next_snapshot(first), last_safe)
        return max(first, min(end for end in ends if end is not None))

    def _tell(self) -> None:
        self._changed.set()
        self._changed = trio.Event()


def _decoded(blocks: tuple[bytes, ...]) -> Iterator[tuple[Block, BlockCommit]]:
    """Decode blocks one at a time; raises `Rejection` at a malformed one."""
    for encoded in blocks:
        final = FinalBlock.from_bytes(encoded, max_bytes=MAX_FINAL_BLOCK_BYTES)
        yield final.block, final.commit


def _is_short(blocks: tuple[bytes, ...], span: range, height: int) -> bool:
    """Whether an answer lacks blocks that its sender says it has, although there was room for another, of any size."""
    is_roomy = sum(map(len, blocks)) < MAX_BLOCKS_RESPONSE_BYTES // 4
    return is_roomy and span.start + len(blocks) < min(span.stop, height + 1)


def serve_blocks(store: ChainStore, data: bytes) -> bytes:
    """Answer a BLOCKS request with as many blocks as fit.

    Raises:
        Rejection: malformed; PRUNED: the chain starts later here.
    """
    request = BlocksRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
    if 0 < request.start <= store.base:
        raise Rejection(Reason.PRUNED, start=request.start, first=store.base + 1)
    last = min(store.tip().height, request.start + request.count - 1)
    blocks: list[bytes] = []
    size_bytes = 0
    for height in range(max(1, request.start), last + 1):
        try:
            final = FinalBlock(store.block(height), store.commit(height)).to_bytes()
        except MissingError as error:  # pruned just now
            raise Rejection(Reason.PRUNED, start=request.start, first=store.base + 1) from error
        size_bytes += len(final) + 8
        if blocks and size_bytes > MAX_BLOCKS_RESPONSE_BYTES - 64:
            break
        blocks.append(final)
    return FinalBlocks(tuple(blocks)).to_bytes()
