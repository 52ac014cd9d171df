"""The dependencies of duty handlers, and their base class: access to local data, salts and blob files."""

import re
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.keys import AccountKey
from bflnode.consensus.codec.types import AccountId, BlobId, ChainId, Hash
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.splitting import subkey
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.support.threads import ordered_map
from bflnode.node.config.home import HomeError
from bflnode.node.ingest.datasets import DatasetFiles, data_salt
from bflnode.node.ingest.recipes import RecipeFailedError
from bflnode.node.journal import Journal
from bflnode.node.keys.async_signing import asked
from bflnode.node.p2p.peers import Peers
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.gate import Gate, ReleasePlan
from bflnode.node.support.clock import now_ms
from bflnode.node.sync.blob_exchange import BlobExchange
from bflnode.node.sync.file_guard import FileGuard
from bflnode.node.workers.handle import JobRunner
from bflnode.storage.blob_files import stage
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import disk_errors, from_os_error

from .errors import DatasetUnusableError, RecipeUnusableError

Seen = TypeVar("Seen")

ABANDONED_S = 600
"""A result is stored within seconds of its last write, so nobody uses a scratch file that is this old."""

_SCRATCH_NAME = re.compile(r"\w+-(?P<task>[0-9a-f]{32})-(?P<number>\d+)-\d+\.safetensors.*")


@dataclass(frozen=True, slots=True, kw_only=True)
class DutyContext:
    """The node's stores, workers, settings and chain access, shared by all duty handlers."""

    chain_id: ChainId
    key: AccountKey
    blobs: BlobStore
    exchange: BlobExchange
    peers: Peers
    workers: JobRunner
    journal: Journal
    shard: Path
    sets: Path
    """Folder of data besides `shard`; see `ingest.datasets`."""
    scratch: Path
    device: str
    gate: Gate
    """Releases everything that is derived from the data."""
    context: Callable[[], GateContext]
    """The chain facts and settings for the gate, as of now."""
    state: Callable[[], StateReader]
    """The chain's state as of now."""
    history: Callable[[], StateReader]
    """`state` with the records of archived tasks."""
    time_ms: Callable[[], int] = now_ms
    """The chain's time: deadlines are in it, and the own clock may be wrong."""
    update_scale: float = 1.0
    """The setting `training.update_scale`."""
    report_problems: dict[bytes, str] = field(default_factory=dict, compare=False)
    """By task, why the site reported no metric in its last round; for the owner only."""
    loader_workers: int = 0
    precision: str = "float32"
    testnet_seed: bytes = b""
    """Empty except in a seeded testnet. Masks and the noise of differential privacy never depend on it."""
    files: FileGuard | None = None
    """Knows whose files are whose; without it, a member may name any file."""

    async def may_use(self, author: AccountId, blob: BlobId, task: Hash) -> bool:
        """As `FileGuard.may_use`."""
        return self.files is None or await self.files.may_use(author, blob, task)

    def repeatable_seed(self, purpose: str, slot: Slot) -> Hash | None:
        """A seeded testnet's value for this site and round, whatever the chain and the task; otherwise None."""
        if not self.testnet_seed:
            return None
        return Hash(subkey(self.testnet_seed, f"{purpose} {slot.number}"))

    def scratch_file(self, purpose: str, slot: Slot) -> Path:
        """A path for a job's output that no other task or attempt uses."""
        return self.scratch / f"{purpose}-{slot.task.hex()[:32]}-{slot.number}-{slot.attempt}.safetensors"

    def discard_scratch(self, context: GateContext) -> None:
        """Delete what killed jobs of finished rounds have left. Recent files stay: a job may outlive its round."""
        with disk_errors(self.scratch, "removing unfinished files"):
            for path in self.scratch.glob("*.safetensors*"):
                with suppress(FileNotFoundError):
                    found = _SCRATCH_NAME.fullmatch(path.name)
                    if found and path.stat().st_mtime < time.time() - ABANDONED_S:
                        task = next((one for one in reversed(context.tasks) if one.key[:32] == found["task"]), None)
                        if task is not None and (not task.is_open or int(found["number"]) < task.round):
                            path.unlink()


async def read_local_data(
    specification: TaskSpecification, look: Callable[[], Seen], *, may_hang: bool = False
) -> Seen:
    """Read the node's own files for a task, in a thread; raises `DatasetUnusableError` if they cannot be used.

    With `may_hang`, cancellation does not wait for the thread, so that a recipe cannot keep the node from stopping.
    """
    try:
        return await trio.to_thread.run_sync(look, abandon_on_cancel=may_hang)
    except (UnknownArchitecture, DatasetError, HomeError) as error:
        kind = RecipeUnusableError if isinstance(error, RecipeFailedError) else DatasetUnusableError
        raise kind(f"cannot take part in task {specification.name!r}: {error}") from error


class DutyHandler:
    """Base class of the handlers of an account's duties.

    Attributes:
        data: the files of the site's datasets.
    """

    def __init__(self, tools: DutyContext) -> None:
        self._tools = tools
        self.data = DatasetFiles(tools.shard, tools.sets)
        self._gate = tools.gate
        try:
            tools.scratch.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise from_os_error(tools.scratch, "making a folder", error) from error

    async def derive_salt(self, purpose: str, slot: Slot) -> Hash:
        """A salt that nobody else can guess, found again after a restart."""
        if repeatable := self._tools.repeatable_seed(purpose, slot):  # salts choose the probe samples
            return repeatable
        return await asked(lambda: self._tools.key.derive_salt(purpose, self._tools.chain_id, slot.to_bytes()))

    def _task(self, task: Hash, specification: TaskSpecification, terms: Terms | None) -> tuple[GateContext, TaskView]:
        """The gate's context, and in it the task of a duty."""
        context = self._tools.context()
        known = context.task(task.hex()) or TaskView(task, specification, terms)
        return context, replace(known, specification=specification, terms=terms or known.terms)

    def _old_salt(self, task: Hash) -> Callable[[], Hash]:
        return partial(data_salt, self._tools.key, self._tools.chain_id, task)

    async def _release(self, task: TaskView, plan: ReleasePlan, path: Path) -> BlobId:
        """Pass a file that was derived from a dataset through the gate, and only then into the blob store."""
        context, task = self._task(task.id, task.specification, task.terms)

        def release() -> BlobId:
            try:
                (staged,) = stage([path], ordered_map)
                # New noise is always charged, even if it happens to give the same bytes.
                if plan.noise is not None or not self._gate.is_released(context, task, staged.id):
                    self._gate.release(context, task, replace(plan.entry, blob=staged.id.hex()))
                return self._tools.blobs.adopt(staged)
            finally:
                path.unlink(missing_ok=True)

        return await read_local_data(task.specification, release)

    async def _path(self, blob: BlobId) -> Path:
        """The file of a blob; the first time it is read and checked, which takes a while for large ones."""
        if (path := self._tools.blobs.checked_path(blob)) is not None:
            return path
        return await trio.to_thread.run_sync(self._tools.blobs.path, blob)
