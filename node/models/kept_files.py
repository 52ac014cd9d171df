"""The files that a node promises to keep however old they are: its tasks' results, and the operator's pins."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import current_validators
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.file_access import required_files
from bflnode.node.chain.task_history import TaskHistory
from bflnode.node.chain.task_result import kept_result
from bflnode.node.support.formatting import listed
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import MissingError

MAX_NAMED = 5
"""Tasks and pinned models that one message names; the others are counted."""


@dataclass(frozen=True, slots=True)
class KeptFile:
    """A file that pruning never removes.

    Attributes:
        blob: its id.
        owner: what it belongs to, in words, such as "the result of task 3".
        is_required: whether the node must have it. Otherwise it keeps the file only if it has ever had it.
        spare_bytes: the room that must be free under a quota to fetch it; 0 if the quota never evicts it.
    """

    blob: BlobId
    owner: str
    is_required: bool
    spare_bytes: int = 0


class KeptFiles:
    """Lists the kept files of one node, and reads each ended task only once. Not thread-safe."""

    def __init__(self, store: ChainStore, blobs: BlobStore, account: AccountId) -> None:
        self._store = store
        self._blobs = blobs
        self._account = account
        self._history = TaskHistory[Task]()
        self._role: object = None
        self._ended: dict[Hash, tuple[KeptFile, ...]] = {}

    def all(self, step: Callable[[], None] = lambda: None) -> tuple[KeptFile, ...]:
        """The pins, and then the results, newest first. Tasks may share a file. `step` may raise to end early.

        Raises:
            StorageError: the disk is at fault.
        """
        pins = sorted(self._blobs.pins.all())
        files = [KeptFile(blob, f"the pinned model {blob.hex()[:12]}", is_required=False) for blob in pins]
        if self._store.tip().height == 0:
            return tuple(files)
        with self._store.freeze() as state:
            self._history.update(state, lambda task: task)
            keys, is_validator = lineage(state, self._account), self._account in current_validators(state)
            if self._role != (keys, is_validator):
                self._role, self._ended = (keys, is_validator), {}
            reader = self._store.history(state)
            for task in reversed(self._history.values.values()):
                if task.id in self._ended:
                    files += self._ended[task.id]
                    continue
                step()
                with suppress(MissingError):  # its archive has not arrived yet
                    found = tuple(self._of_task(reader, task, keys, is_validator=is_validator))
                    files += found
                    if task.status in ENDED:
                        self._ended[task.id] = found
        return tuple(files)

    def _of_task(
        self, reader: StateReader, task: Task, keys: tuple[AccountId, ...], *, is_validator: bool
    ) -> Iterator[KeptFile]:
        if (result := kept_result(self._store.genesis, reader, task, keys)) is None:
            return
        required = required_files(reader, task, result, self._account, is_validator=is_validator)
        spare_bytes = 0 if result.is_own else task.specification.model_bytes
        for blob in sorted(result.files | required):
            yield KeptFile(blob, f"the result of task {task.number}", blob in required, spare_bytes)


def missing_files(store: ChainStore, blobs: BlobStore, account: AccountId, *, has_quota: bool) -> list[KeptFile]:
    """The kept files that a stopped node lacks, except those that its quota may have evicted. Hashes nothing."""
    return [
        one
        for one in KeptFiles(store, blobs, account).all()
        if blobs.was_damaged(one.blob)
        or (one.is_required and not blobs.has(one.blob) and not (has_quota and one.spare_bytes))
    ]


def missing_text(files: Iterable[KeptFile]) -> str:
    """Says which results are incomplete."""
    owners = list(dict.fromkeys(one.owner for one in files))
    more = [f"{len(owners) - MAX_NAMED} more"] * (len(owners) > MAX_NAMED)
    return f"this node's copy of {listed([*owners[:MAX_NAMED], *more])} is damaged or missing"
