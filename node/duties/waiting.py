"""How long a validator waits for downloads before it votes, and whom each running round awaits."""

import math
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

import trio

from bflnode.consensus.chain.task import LearningRound, Phase
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.rounds.availability import has_quorum_voted
from bflnode.consensus.state.tables import current_validators, round_of
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.wait_types import DownloadProgress, FileDownload
from bflnode.node.sync.blob_exchange import BlobExchange
from bflnode.node.sync.scheduling import Progress
from bflnode.node.sync.sharing import MAX_PARTNERS, Sharing

from .context import DutyContext

STARTED_FACTOR = 3
"""A download that has started may be quiet this many times longer: a lossy link stalls, and a shared one speeds up."""

VOTE_MARGIN_MS = 20_000
"""Time that is left for a vote to enter a block, also behind chunks and after a failed proposal."""

MAX_MARGIN_SHARE = 0.4
"""The most of a short phase that the margin takes."""


def sharing_of(tools: DutyContext, author: AccountId, size_bytes: int = 0) -> Sharing | None:
    """How this node shares the download of a blob that all validators need; None if it is not one of them."""
    validators = current_validators(tools.state()).accounts
    fetchers = [account for account in validators if account != author]
    if tools.key.account not in fetchers:
        return None
    connected = [peer.id for peer in tools.peers.all() if peer.account in fetchers]
    partners = random.sample(connected, min(MAX_PARTNERS, len(connected)))
    return Sharing(len(fetchers), fetchers.index(tools.key.account), tuple(partners), size_bytes)


def last_vote_ms(current: LearningRound | None, deadline_ms: int, phase_ms: int) -> int:
    """The header time by which a validator votes. The chain extends AVAILABLE once, unless a quorum has voted."""
    if current is not None and current.phase is Phase.AVAILABLE:
        will_be_extended = not current.is_extended and not has_quorum_voted(current)
        deadline_ms = current.deadline_header_ms + (phase_ms if will_be_extended else 0)
    return deadline_ms - min(VOTE_MARGIN_MS, int(MAX_MARGIN_SHARE * phase_ms))


@dataclass(frozen=True, slots=True)
class Patience:
    """The limits of a wait for downloads.

    Attributes:
        left_s: gives the time until the vote is due.
        floor_s: the shortest wait, however near the deadline is.
        quiet_s: the wait ends when no download has been on schedule for this long.
        cut_off_s: before this time, that holds only once `enough` downloads have ended.
        tick_s: the interval between two checks.
    """

    left_s: Callable[[], float]
    floor_s: float
    quiet_s: float
    cut_off_s: float
    enough: int
    tick_s: float


async def fetch_in_time(
    exchange: BlobExchange, blobs: Sequence[BlobId], fetch: Callable[[int], Awaitable[None]], patience: Patience
) -> None:
    """Run `fetch` for each index of `blobs`, and cancel the remaining calls when none can finish in time.

    A download is on schedule when a chunk arrives and its recent rate suffices for the rest. So neither a trickle nor
    another task's traffic prolongs the wait.
    """
    received_bytes = dict.fromkeys(range(len(blobs)), 0)
    start_s, quiet_s = trio.current_time(), 0.0

    async def fetch_one(index: int) -> None:
        nonlocal quiet_s
        await fetch(index)
        del received_bytes[index]
        quiet_s = 0.0
        if not received_bytes:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for index in received_bytes:
            nursery.start_soon(fetch_one, index)
        while received_bytes:
            await trio.sleep(patience.tick_s)
            quiet_s += patience.tick_s  # ticks, not seconds: a node that was suspended first reads what came meanwhile
            left_s, waited_s = patience.left_s(), trio.current_time() - start_s
            started = {index: found for index in received_bytes if (found := exchange.progress(blobs[index]))}
            for index, progress in started.items():
                if progress.received_bytes > received_bytes[index] and progress.remaining_s <= left_s:
                    quiet_s = 0.0
                received_bytes[index] = progress.received_bytes
            is_quiet = quiet_s > patience.quiet_s * (STARTED_FACTOR if started else 1)
            if waited_s >= patience.cut_off_s:
                is_hopeless = is_quiet or (not started and quiet_s >= patience.floor_s)
            else:
                is_hopeless = is_quiet and len(blobs) - len(received_bytes) >= patience.enough
            if is_hopeless or (left_s <= 0 and waited_s >= patience.floor_s):
                nursery.cancel_scope.cancel()


@dataclass(frozen=True, slots=True)
class UpdateTransfer:
    """A site's update that this node is downloading; `remaining_s` is None while nothing arrives."""

    account: AccountId
    size_bytes: int
    received_bytes: int = 0
    bytes_per_s: int = 0
    remaining_s: int | None = None


@dataclass(frozen=True, slots=True)
class RoundWait:
    """The accounts and files that a running round awaits.

    Attributes:
        awaited: the accounts whose transaction the phase lacks.
        updates: this node's unfinished downloads in AVAILABLE.
        uploaded_bytes: the bytes of the round's updates that this node has served.
    """

    slot: Slot
    phase: Phase
    awaited: tuple[AccountId, ...]
    updates: tuple[UpdateTransfer, ...]
    uploaded_bytes: int


def round_waits(state: StateReader, exchange: BlobExchange) -> list[RoundWait]:
    """One entry for each running round. Call it on the event loop."""
    rounds = (round_of(state, task.id) for task in open_tasks(state))
    return [_round_wait(current, exchange) for current in rounds if current is not None]


def _round_wait(current: LearningRound, exchange: BlobExchange) -> RoundWait:
    revealed = {one.account: one.revealed for one in current.clients if one.is_candidate and one.revealed is not None}
    updates = tuple(
        _update_transfer(account, update.model, update.size, exchange)
        for account, update in revealed.items()
        if current.phase is Phase.AVAILABLE and exchange.is_fetching(update.model)
    )
    uploaded_bytes = sum(exchange.uploaded_bytes(update.model) for update in revealed.values())
    return RoundWait(current.slot, current.phase, _awaited(current), updates, uploaded_bytes)


def _update_transfer(account: AccountId, blob: BlobId, size_bytes: int, exchange: BlobExchange) -> UpdateTransfer:
    progress = exchange.progress(blob)
    if progress is None:
        return UpdateTransfer(account, size_bytes)
    return UpdateTransfer(account, **_progress_json(progress))


def file_downloads(exchange: BlobExchange) -> list[FileDownload]:
    """The downloads of models and other large files, for `status`. Call it on the event loop."""
    return [
        {"id": blob.hex(), "is_paused": exchange.is_paused(blob), **_progress_json(progress)}
        for blob, progress in exchange.large_downloads().items()
    ]


def _progress_json(progress: Progress) -> DownloadProgress:
    is_stalled = progress.is_stalled
    return {
        "size_bytes": progress.size_bytes,
        "received_bytes": progress.received_bytes,
        "bytes_per_s": 0 if is_stalled else round(progress.bytes_per_s),
        "remaining_s": None if is_stalled else math.ceil(progress.remaining_s),
    }


def _awaited(current: LearningRound) -> tuple[AccountId, ...]:
    clients = [client for client in current.clients if client.is_candidate]
    match current.phase:
        case Phase.COMMIT:  # once all have committed, only the aggregator's PROBE can be missing
            return tuple(client.account for client in clients if client.committed is None) or (current.aggregator,)
        case Phase.REVEAL:
            return tuple(client.account for client in clients if client.revealed is None)
        case Phase.AGGREGATE:
            return (current.aggregator,)
    votes = current.availability if current.phase is Phase.AVAILABLE else current.attestations
    voters = {vote.account for vote in votes}
    return tuple(member.account for member in current.committee if member.account not in voters)
