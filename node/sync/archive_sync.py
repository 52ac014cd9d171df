"""After state sync: fetches the records and the queries of old tasks, and serves archives to others.

Consensus and the privacy budget do not wait for this: they read only the summaries. An archive is stored once all of it
has the root in its task's summary, which also bounds how much a peer can send.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf

import trio

from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import NO_BLOB, plan_id
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.archive import SUMMARIES, TaskSummary, is_archived, registrations, task_entries
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import TASKS
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.formulas.plan import MAX_PLAN_BYTES
from bflnode.fl.tables.schemas.schema import MAX_BYTES as MAX_SCHEMA_BYTES
from bflnode.node.chain.live import Chain
from bflnode.node.chain.task_history import TaskHistory
from bflnode.node.p2p.messages import (
    ARCHIVES,
    MAX_ARCHIVE_PAGE_BYTES,
    MAX_ARCHIVE_PAGE_ENTRIES,
    ArchivePage,
    ArchiveRequest,
)
from bflnode.node.p2p.network import Network, PeerId, RemoteRefusal, TransportError
from bflnode.node.p2p.peers import Peers
from bflnode.node.task_profile import profile_of
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import QuotaError

from .blob_exchange import BlobExchange

_log = logging.getLogger(__name__)

MAX_REQUEST_BYTES = 64

ENTRY_OVERHEAD_BYTES = 16
"""The headers that the encoding adds to a key and its value, with room for the page's own."""

REQUEST_TIMEOUT_S = 30.0
"""For a full page at 50 kB/s."""

POLL_S = 1.0
"""How often the node looks for a peer that it has not asked yet."""

ASK_AGAIN_S = 300.0
"""A peer that lacked archives may have fetched them by then."""

RETRY_S = 10.0
"""The pause for a peer whose connection failed."""


MAX_QUERY_PAUSE_S = 3600.0
"""The pause between attempts at a file that no peer has doubles up to this."""


def serve_archive(store: ChainStore, data: bytes) -> bytes:
    """Answer an ARCHIVES request with as many entries as fit.

    Raises:
        Rejection: malformed; PRUNED: the task is not archived here, or its archive is missing.
    """
    request = ArchiveRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
    if store.tip().height == 0:
        raise Rejection(Reason.PRUNED, task=request.task)
    page: list[tuple[bytes, bytes]] = []
    with store.freeze() as state:
        if not (is_archived(state, request.task) and store.archives.has(request.task)):
            raise Rejection(Reason.PRUNED, task=request.task)
        entries, size_bytes = task_entries(store.history(state), request.task), 0
        for key, value in islice(entries, request.start, request.start + MAX_ARCHIVE_PAGE_ENTRIES):
            size_bytes += len(key) + len(value) + ENTRY_OVERHEAD_BYTES
            if page and size_bytes > MAX_ARCHIVE_PAGE_BYTES:
                break
            page.append((key, value))
    return ArchivePage(tuple(page)).to_bytes()


async def fetch_archives(chain: Chain, network: Network, peers: Peers) -> None:
    """Ask one peer after the other for the missing archives, newest first, until none is missing."""
    due_s: dict[PeerId, float] = {}
    if missing := chain.store.archives.missing():
        _log.info("fetching the records of %d archived tasks from peers", len(missing))
    while missing:
        now_s = trio.current_time()
        due_s = {peer: due_s.get(peer, now_s) for peer in peers.most_wanted_first()}
        peer = next((peer for peer, at_s in due_s.items() if at_s <= now_s), None)
        if peer is None:
            await trio.sleep(POLL_S)
            continue
        pause_s = await _ask(chain, network, peer, missing)
        due_s[peer], missing = trio.current_time() + pause_s, chain.store.archives.missing()
        if not missing:
            _log.info("the records of all archived tasks are here")


async def fetch_queries(chain: Chain, exchange: BlobExchange, account: AccountId) -> None:
    """Fetch the schemas and plans of an account's ended exact tasks, from which a restored home takes its pins.

    Until they are here, the privacy gate treats such a task's rows as unknown. This follows the chain until cancelled,
    because a home that is restored by block sync learns of its tasks only as it catches up.
    """
    keys: tuple[AccountId, ...] = ()
    history, wanted = TaskHistory[tuple[BlobId, ...]](), set[BlobId]()
    pause_s, due_s = POLL_S, 0.0
    while True:
        changed = chain.changed
        if (present := lineage(chain.tree, account)) != keys:
            keys, history = present, TaskHistory()
        known = len(history.ended)
        history.update(chain.tree, partial(_query_files, chain.tree, keys))
        if new := set[BlobId]().union(*history.ended[known:]) - wanted:
            wanted, pause_s, due_s = wanted | new, POLL_S, 0.0
        if trio.current_time() >= due_s:
            for blob in sorted(wanted):
                with suppress(Rejection, QuotaError):
                    if await exchange.attempt(blob, max_bytes=max(MAX_PLAN_BYTES, MAX_SCHEMA_BYTES)):
                        wanted.remove(blob)
            due_s = trio.current_time() + pause_s if wanted else inf
            pause_s = min(2 * pause_s, MAX_QUERY_PAUSE_S)
        await trio.sleep(POLL_S)
        with trio.move_on_at(due_s):
            await changed.wait()


def _query_files(state: StateReader, keys: Sequence[AccountId], task: Task) -> tuple[BlobId, ...]:
    """A sum pins a site's rows even if it was spoilt or never aggregated, so the task need not have a result."""
    if task.status not in ENDED or task.terms is None or not profile_of(task).counts_in_pins:
        return ()
    if not last_settled(state, task) or not any(one.account in keys for one in registrations(state, task.id)):
        return ()
    return tuple(blob for blob in (task.terms.schema, plan_id(task.terms)) if blob != NO_BLOB)


async def _ask(chain: Chain, network: Network, peer: PeerId, missing: tuple[Hash, ...]) -> float:
    """Fetch what one peer has, and return how long to leave it alone."""
    tasks = filter(None, (TASKS.get(chain.tree, task) for task in missing))
    for task in sorted(tasks, key=lambda task: -task.number):
        if (summary := SUMMARIES.get(chain.tree, task.id)) is None:
            continue
        try:
            entries = await _download(network, peer, task.id, summary)
            if not await trio.to_thread.run_sync(chain.store.archives.add, task.id, summary, entries):
                raise Rejection(Reason.WRONG_ROOT, task=task.id)
        except RemoteRefusal as refusal:
            if Reason.PRUNED not in refusal.reason:
                return RETRY_S
        except TransportError as error:
            _log.debug("no archives from %s: %s", peer, error)
            return RETRY_S
        except Rejection as rejection:
            network.punish(peer, f"archived task: {rejection}")
            break
    return ASK_AGAIN_S


async def _download(network: Network, peer: PeerId, task: Hash, summary: TaskSummary) -> list[tuple[bytes, bytes]]:
    entries: list[tuple[bytes, bytes]] = []
    size_bytes = 0
    while len(entries) < summary.entries:
        response = await network.request(
            peer,
            ARCHIVES,
            ArchiveRequest(task, len(entries)).to_bytes(),
            timeout_s=REQUEST_TIMEOUT_S,
            max_response_bytes=MAX_ARCHIVE_PAGE_BYTES,
        )
        page = ArchivePage.from_bytes(response, max_bytes=MAX_ARCHIVE_PAGE_BYTES).entries
        entries += page
        size_bytes += sum(len(key) + len(value) for key, value in page)
        if not page or size_bytes > summary.size_bytes:
            raise Rejection(Reason.MALFORMED, fault="the entries do not have the summary's size", task=task)
    return entries
