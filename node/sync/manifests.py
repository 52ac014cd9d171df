"""Keeps the manifests, schemas and analysis plans of tasks in the blob store, on every node.

A data owner needs a task's manifest before taking part: it says which encoder or recipe to install. The results of
analyses are kept too, so that a stopped home can show them.
"""

import logging
from collections.abc import Iterator

import trio

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB, manifest_id, plan_id
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.economy.scheduling import open_tasks, task_index
from bflnode.consensus.lightclient.proof_file import analysis_files
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.tables import SETTLED, TASKS, current_rules, running_rounds, settled_key
from bflnode.consensus.state.task_tables import OPEN_TASKS
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.tables.schemas.schema import MAX_BYTES as MAX_SCHEMA_BYTES
from bflnode.node.chain.file_access import public_files
from bflnode.node.chain.live import Chain
from bflnode.node.task_profile import profile_of
from bflnode.storage.errors import QuotaError

from .blob_exchange import BlobExchange

_log = logging.getLogger(__name__)

PAUSE_S = 0.5
"""Minimum time between two checks."""

MAX_PAUSE_S = 10.0
"""While a manifest is unavailable, the pause doubles up to this."""


async def keep_manifests(chain: Chain, exchange: BlobExchange) -> None:
    """Fetch missing manifests until cancelled."""
    exchange.are_sites_uploading = lambda: any(one.phase is Phase.AVAILABLE for one in running_rounds(chain.tree))
    pause_s, listed_at, limits = PAUSE_S, None, dict[BlobId, int]()
    while True:
        changed, is_complete = chain.changed, True
        index = OPEN_TASKS.get(chain.tree)
        stage = None if index is None else index.ended, [(task.id, task.status) for task in open_tasks(chain.tree)]
        if stage != listed_at:
            limits = dict.fromkeys(_wanted(chain.tree), MAX_MANIFEST_BYTES)
            limits |= dict.fromkeys(_schemas(chain.tree), MAX_SCHEMA_BYTES)
            limits.pop(NO_BLOB, None)
            listed_at = stage
        for blob, max_bytes in limits.items():
            try:
                is_complete &= await exchange.attempt(blob, max_bytes=max_bytes)
            except (Rejection, QuotaError) as error:
                _log.debug("file %s was not fetched: %s", blob.hex()[:12], error)
                is_complete = False
        pause_s = PAUSE_S if is_complete else min(2 * pause_s, MAX_PAUSE_S)
        await trio.sleep(pause_s)
        if is_complete:
            await changed.wait()


def _schemas(reader: StateReader) -> Iterator[BlobId]:
    """The schemas and analysis plans of accepted tasks, from which a site derives its view and its consent screen."""
    for task in open_tasks(reader):
        if task.terms and task.status is not TaskStatus.PROPOSED:
            yield from (task.terms.schema, plan_id(task.terms))


def _wanted(reader: StateReader) -> Iterator[BlobId]:
    """The manifests of accepted tasks, and of ended ones whose models pruning keeps."""
    if not current_rules(reader).has_manifests:  # the first edition has no index of tasks
        return
    yield from (manifest_id(task.terms) for task in open_tasks(reader) if task.status is not TaskStatus.PROPOSED)
    for ended in (TASKS.get(reader, task) for task in task_index(reader).ended):
        if ended is not None and manifest_id(ended.terms) != NO_BLOB and last_settled(reader, ended):
            yield manifest_id(ended.terms)
        if ended is not None and not profile_of(ended).has_model and (number := last_settled(reader, ended)):
            files = analysis_files(ended, SETTLED.get(reader, settled_key(ended.id, number)))
            yield from public_files(reader, ended).intersection(files)
