"""Repairs the result files in the homes of a stopped testnet.

A trial's homes share equal blobs by hard links, so damage to one is damage to all. A round's output can be aggregated
again from the stored updates. Other files of a result, such as a schema, cannot, so each home gets its own copy.
"""

import shlex
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.terms import NO_BLOB, manifest_id
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import SETTLED, all_tasks
from bflnode.node.audit.recipes import NotRecomputedError
from bflnode.node.audit.reexecution import AggregationAudit, FaultError
from bflnode.node.chain.stored import store_to_read
from bflnode.node.chain.task_result import kept_result, other_clusters_models
from bflnode.node.config.home import Home
from bflnode.node.journal import Journal
from bflnode.node.workers.aggregation.schemes import round_scheme
from bflnode.storage.blob_files import StagedBlob
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import InUseError, MissingError
from bflnode.storage.home_lock import HomeLock

from .checks import SHOWN_DIGITS, Check, StoppedNode

RESULT_CHECK = "result"
"""The id of a check that a report has only if it fails."""


@dataclass(frozen=True, slots=True)
class Repair:
    """Sentences on the files that were repaired, and the failed check if a result is lost."""

    remarks: tuple[str, ...]
    failures: tuple[Check, ...]


def open_stopped(home: Home, stack: ExitStack) -> StoppedNode:
    """Lock and open a home until the stack closes; raises `InUseError` if its node runs."""
    try:
        stack.enter_context(HomeLock(home.require().root))
    except InUseError as error:
        remedy = f"stop the nodes with `bflnode testnet down {shlex.quote(str(home.root.parent))}`"
        raise InUseError(home.root, f"this home is in use by {error.holder}", remedy, error.holder) from error
    account = home.load_account()
    store = stack.enter_context(store_to_read(home))
    return StoppedNode(home.root.name, account, store, BlobStore(home.blobs), Journal(home.rounds), home)


def repair_results(nodes: Sequence[StoppedNode], *, is_live: bool = False) -> Repair:
    """Recompute the outputs that no home has, and give each home its results. Raises `StorageError`.

    A live testnet prunes old rounds, so only its results are recomputed. Imports torch only to recompute.
    """
    repairer = _Repairer(nodes, is_live)
    for task in all_tasks(repairer.state):
        repairer.repair(task)
    lost = "; ".join(repairer.lost)
    advice = "restore the folder from a backup, or run the trial again"
    failure = Check(RESULT_CHECK, "the result of every task is stored", False, f"{lost}: {advice}")
    return Repair(tuple(repairer.remarks), (failure,) if lost else ())


def _is_intact(store: BlobStore, blob: BlobId) -> bool:
    """Hashes the file, and moves a damaged one aside."""
    try:
        store.path(blob)
    except MissingError:
        return False
    return True


class _IntactCopies(BlobStore):
    """Reads each blob from the first store that has it undamaged."""

    def __init__(self, stores: Sequence[BlobStore]) -> None:
        super().__init__(stores[0].root, is_shared=True)
        self._stores = stores

    def has(self, blob: BlobId) -> bool:
        return any(_is_intact(store, blob) for store in self._stores)

    def path(self, blob: BlobId) -> Path:
        return self._holder(blob).path(blob)

    def get(self, blob: BlobId) -> bytes:
        return self._holder(blob).get(blob)

    def _holder(self, blob: BlobId) -> BlobStore:
        return next((store for store in self._stores if _is_intact(store, blob)), self._stores[0])


class _Repairer:
    def __init__(self, nodes: Sequence[StoppedNode], is_live: bool) -> None:
        self._nodes, self._is_live = nodes, is_live
        self._store = max((node.store for node in nodes), key=lambda store: store.tip().height)
        self._copies = _IntactCopies([node.blobs for node in nodes])
        self.state = self._store.history(self._store.load_state())
        self.remarks: list[str] = []
        self.lost: list[str] = []

    def repair(self, task: Task) -> None:
        rounds = [record for _, record in SETTLED.scan(self.state, task.id)]
        keepers = self._keepers(task)
        for record in rounds:  # in order, because a round starts from the outputs of the one before
            wanted = [blob for blob in _outputs(record) if blob in keepers or not self._is_live]
            if missing := {blob for blob in wanted if not self._copies.has(blob)}:
                self._recompute(task, record, missing)
            for blob in filter(self._copies.has, wanted):
                for node in (node for node in self._nodes if node.blobs.was_damaged(blob)):
                    self._supply(node, task, blob, may_be_linked=True)
        # The model of a cluster with one member can be that member's update, byte for byte.
        updates = {client.revealed.model for record in rounds for client in record.clients if client.revealed}
        recomputable = {blob for record in rounds for blob in _outputs(record)} - updates
        recomputable.discard(task.specification.initial_model)
        for blob, nodes in keepers.items():
            if not self._copies.has(blob):
                self.lost.append(
                    f"file {blob.hex()[:SHOWN_DIGITS]} of task {task.number} is damaged or missing in every home, and "
                    "cannot be recomputed from the stored updates"
                )
                continue
            for node in nodes:
                self._supply(node, task, blob, may_be_linked=blob in recomputable)

    def _keepers(self, task: Task) -> dict[BlobId, list[StoppedNode]]:
        """The files of an ended task's result, each with the nodes that use it or have had it."""
        found: dict[BlobId, list[StoppedNode]] = {}
        for node in self._nodes:
            result = kept_result(self._store.genesis, self.state, task, lineage(self.state, node.account))
            if result is None:
                continue
            unused = other_clusters_models(self.state, task, node.account)
            for blob in sorted(result.shared):
                nodes = found.setdefault(blob, [])
                if blob not in unused or node.blobs.has(blob) or node.blobs.was_damaged(blob):
                    nodes.append(node)
        return found

    def _recompute(self, task: Task, record: SettledRound, missing: Collection[BlobId]) -> None:
        assert record.aggregation is not None, "the round has outputs"

        def keep(output: StagedBlob) -> None:
            if output.id in missing:
                damaged = [node for node in self._nodes if node.blobs.was_damaged(output.id)]
                for node in damaged or self._nodes[:1]:
                    node.blobs.put_file(output.path)

        scheme = round_scheme(task.specification, task.terms, self._copies)
        arguments = record.height, task.specification, self._copies, record, record.aggregation, scheme
        with suppress(FaultError, NotRecomputedError):  # the report's check of the chain covers these
            AggregationAudit(*arguments, manifest=manifest_id(task.terms)).run(on_output=keep)
        if any(map(self._copies.has, missing)):
            self.remarks.append(
                f"An output of round {record.slot.number} of task {task.number} was damaged or missing in every home. "
                "It was recomputed from the stored updates, and has the hash that the chain records."
            )

    def _supply(self, node: StoppedNode, task: Task, blob: BlobId, *, may_be_linked: bool) -> None:
        if _is_intact(node.blobs, blob) and (may_be_linked or node.blobs.path(blob).stat().st_nlink == 1):
            return
        if node.blobs.was_damaged(blob):
            self.remarks.append(f"{node.name} had a damaged file of task {task.number}, which was replaced.")
        node.blobs.put_file(self._copies.path(blob))


def _outputs(record: SettledRound) -> Iterator[BlobId]:
    return (blob for blob in (record.aggregation.outputs if record.aggregation else ()) if blob != NO_BLOB)
