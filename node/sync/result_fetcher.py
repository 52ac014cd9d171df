"""Fetches the missing files of the results that a node keeps. A follower has computed none of them itself."""

import logging
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf

import trio

from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB, has_solver_state
from bflnode.consensus.codec.blob import MAX_BLOB_BYTES
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.economy.scheduling import ENDED, open_tasks
from bflnode.consensus.rounds.sums import previous_round, state_after
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import current_validators
from bflnode.consensus.state.task_tables import OPEN_TASKS
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.tables.schemas.schema import MAX_BYTES as MAX_SCHEMA_BYTES
from bflnode.node.chain.file_access import required_files
from bflnode.node.chain.live import Chain
from bflnode.node.chain.task_history import TaskHistory
from bflnode.node.chain.task_result import description_files, kept_result, result_models
from bflnode.node.task_profile import profile_of
from bflnode.storage.errors import MissingError, QuotaError

from .blob_exchange import BlobExchange
from .scheduling import BACKGROUND, DOWNLOAD_TASK

_log = logging.getLogger(__name__)

PAUSE_S = 0.5
"""Minimum time between two checks."""

MAX_PAUSE_S = 300.0
"""While files are unavailable, the pause doubles up to this: they may be lost for good."""


@dataclass(frozen=True, slots=True)
class _Download:
    blob: BlobId
    max_bytes: int
    spare_bytes: int = 0
    """The room that must be free under the quota: other members' results would otherwise evict each other."""


class ResultFetcher:
    """Completes each `kept_result` once per run of the node, also of tasks that ended while it was offline.

    Attributes:
        unavailable: the wanted files that no peer has sent at the last attempt.
    """

    def __init__(self, chain: Chain, exchange: BlobExchange, account: AccountId) -> None:
        self._chain = chain
        self._exchange = exchange
        self._account = account
        self._history = TaskHistory[None]()
        self._incomplete: dict[Hash, Task] = {}
        self._lost: dict[BlobId, int] = {}
        self._waiting = trio.CancelScope()
        self.unavailable: frozenset[BlobId] = frozenset()

    def repair(self, lost: Mapping[BlobId, int]) -> None:
        """Also fetch these files, each if the quota has so many bytes free. They replace those of the last call."""
        if lost.keys() - self.unavailable:  # the others are being retried
            self._waiting.cancel()
        self._lost = dict(lost)

    async def run(self) -> None:
        """Follow the chain until cancelled."""
        DOWNLOAD_TASK.set(BACKGROUND)
        pause_s, checked = PAUSE_S, None
        while True:
            stage = self._stage()
            pause_s = min(2 * pause_s, MAX_PAUSE_S) if stage == checked else PAUSE_S
            checked, self._waiting = stage, trio.CancelScope()
            is_complete = await self._fetch_missing()
            await trio.sleep(PAUSE_S)
            with self._waiting, trio.move_on_after(inf if is_complete else pause_s):
                while self._stage() == checked:
                    await self._chain.changed.wait()

    def _stage(self) -> object:
        """A value that changes whenever other files may be wanted."""
        state = self._chain.tree
        tasks = [(task.id, task.status, task.best, task.rival_series) for task in open_tasks(state)]
        index = OPEN_TASKS.get(state)
        return tasks, index and index.published, self._account in current_validators(state)

    async def _fetch_missing(self) -> bool:
        """Ask the peers once for each missing file; False if something is left to check again."""
        if self._chain.store.tip().height == 0:
            return True
        lost = {blob: _Download(blob, MAX_BLOB_BYTES, spare) for blob, spare in self._lost.items()}  # the id binds it
        wanted = lost | {one.blob: one for one in await trio.to_thread.run_sync(self._missing)}
        downloads, unavailable = [one for one in wanted.values() if not self._exchange.has(one.blob)], set[BlobId]()
        for one in downloads:
            try:
                if not one.spare_bytes or await trio.to_thread.run_sync(self._exchange.has_room, one.spare_bytes):
                    is_fetched = await self._exchange.attempt(one.blob, max_bytes=one.max_bytes)
                    unavailable.update(() if is_fetched else (one.blob,))
            except (Rejection, QuotaError) as error:
                _log.debug("result file %s was not fetched: %s", one.blob.hex()[:12], error)
        self.unavailable = frozenset(unavailable)
        return not downloads and not any(task.status in ENDED for task in self._incomplete.values())

    def _missing(self) -> list[_Download]:
        """The files to fetch, newest task first. Runs in a thread, because it may read archives."""
        store, downloads = self._chain.store, []
        with store.freeze() as state:
            self._history.update(state, lambda task: self._incomplete.update({task.id: task}))
            reader = store.history(state)
            for task in reversed(list(self._incomplete.values())):
                trio.from_thread.check_cancelled()
                try:
                    missing = [one for one in self._wanted(reader, task) if not self._exchange.has(one.blob)]
                except MissingError:  # its archive has not arrived yet
                    continue
                downloads += missing
                if not missing:
                    del self._incomplete[task.id]
        return downloads

    def _wanted(self, reader: StateReader, task: Task) -> Iterator[_Download]:
        result = kept_result(self._chain.genesis, reader, task, lineage(reader, self._account))
        model_bytes = task.specification.model_bytes
        if result is not None:
            is_validator = self._account in current_validators(reader)
            for blob in sorted(required_files(reader, task, result, self._account, is_validator=is_validator)):
                is_model = profile_of(task).has_model and blob not in description_files(task)
                max_bytes = model_bytes if is_model else max(MAX_MANIFEST_BYTES, MAX_SCHEMA_BYTES)
                yield _Download(blob, max_bytes, spare_bytes=0 if result.is_own else model_bytes)
        elif task.status not in ENDED and self._account in current_validators(reader):
            models = result_models(reader, task)
            if task.status is TaskStatus.REGISTRATION and task.accepted and profile_of(task).has_model and not models:
                # A quorum's acceptance cancels the other validators' duty to accept, and with it their download.
                yield _Download(task.specification.initial_model, model_bytes, spare_bytes=model_bytes)
            # A new validator has computed neither the best nor the last round, and its predecessor may soon be gone.
            if has_solver_state(task.terms) and (state := state_after(previous_round(reader, task))) != NO_BLOB:
                yield _Download(state, MAX_BLOB_BYTES)  # no site has an optimiser's moments; the id binds the size
            yield from (_Download(blob, model_bytes) for blob in models)
