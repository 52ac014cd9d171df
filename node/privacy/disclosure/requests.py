"""What a task on tables asks for, read from its public files. Nothing here depends on a site's rows."""

from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.formulas.plan import Analysis
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import MAX_BYTES, Schema
from bflnode.node.ingest.datasets import MAX_REMEMBERED, summary
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.workers.aggregation.sum_planning import sum_task
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError


@dataclass(frozen=True, slots=True)
class RequestedAnalysis:
    """One analysis of a task, with or without a plan.

    Attributes:
        task: the analysis alone, as `fl.sums` takes it.
        outcome: the outcome's column; empty if it has none.
        time: the column with the follow-up time, if the analysis uses one.
        columns: the columns of its terms.
    """

    task: SumTask
    outcome: str = ""
    time: str = ""
    columns: tuple[str, ...] = ()

    @property
    def summed_columns(self) -> tuple[str, ...]:
        """The columns whose sums and squares it may release."""
        return tuple(filter(None, (self.outcome, *self.columns)))


@dataclass(frozen=True, slots=True)
class Request:
    """A task's schema, if it has one, and its analyses; a task that trains a model has none."""

    schema: Schema | None = None
    analyses: tuple[RequestedAnalysis, ...] = ()

    @property
    def planned(self) -> list[Analysis]:
        """The analyses of the task's plan; empty without one."""
        return [one.task.planned for one in self.analyses if one.task.planned is not None]


def request_of(store: DatasetStore, task: TaskView) -> Request:
    """Read a task's schema and plan. Raises `PolicyError` if they are invalid, or not in this home."""
    if task.terms is None:
        return Request()
    try:
        if task.profile.has_model:
            return Request(_schema(_file(store, task.terms.schema)))
        return request_for(analysis_task(store, task))
    except ValueError as error:
        raise PolicyError(f"its schema or plan is invalid: {error}") from error


def analysis_task(store: DatasetStore, task: TaskView) -> SumTask:
    """An analysis as `fl.sums` takes it; raises `ValueError`, or `PolicyError` if its files are not in this home."""
    assert task.terms is not None, "an analysis has terms"
    manifest = task.terms.manifest  # only describes the model that an evaluation scores
    return sum_task(task.specification, task.terms, lambda blob: b"" if blob == manifest else _file(store, blob))


def _file(store: DatasetStore, blob: BlobId) -> bytes:
    """A stored dataset has a copy of its schema, so its tasks need not wait for that file."""
    if blob == NO_BLOB:
        return b""
    blobs = BlobStore(store.home.blobs, is_shared=True)
    with suppress(MissingError):
        if blobs.size(blob) > MAX_BYTES:
            raise ValueError("the file is too large")
        return blobs.get(blob)
    for path in map(store.path, store.names()):
        with suppress(DatasetError):
            if summary(path).schema == blob:
                return load_shard(path, exact=False).schema
    raise PolicyError("its schema or plan has not arrived yet: keep the node running and connected")


@lru_cache(maxsize=MAX_REMEMBERED)
def _schema(data: bytes) -> Schema | None:
    return Schema.from_bytes(data) if data else None


@lru_cache(maxsize=MAX_REMEMBERED)
def request_for(task: SumTask) -> Request:
    """The request of an analysis as `fl.sums` takes it; raises `ValueError`."""
    schema = _schema(task.schema)
    return Request(schema, tuple(_analysis(one, schema) for one in task.analyses()))


def _analysis(task: SumTask, schema: Schema | None) -> RequestedAnalysis:
    if (planned := task.planned) is not None:
        return RequestedAnalysis(task, planned.outcome, planned.time, planned.term_columns)
    if schema is None:
        return RequestedAnalysis(task)
    if max(task.columns, default=0) >= len(schema.columns):
        raise ValueError("it selects a column that its schema lacks")
    columns = [schema.columns[position] for position in task.columns] or schema.columns
    time = schema.time.name if schema.time is not None and task.analysis.has_curves else ""
    return RequestedAnalysis(task, schema.target, time, tuple(column.name for column in columns))
