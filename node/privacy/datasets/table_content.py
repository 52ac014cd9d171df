"""What the gate knows of a registered table's content: the digest of a task's view, and columns without values."""

from dataclasses import replace
from functools import lru_cache
from pathlib import Path

from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.views import content
from bflnode.node.ingest.datasets import MAX_REMEMBERED, summary
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.ledger import LedgerEntry

from .store import DatasetStore, version_of


def with_view_digest(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> LedgerEntry:
    """An entry about a dataset's present version, with `LedgerEntry.view` if the task pins a view of a table."""
    if not task.profile.pins_data or not summary(store.path(entry.dataset)).is_table:
        return entry
    return replace(entry, view=_view_digest(store.view(entry.dataset, task.terms)))


def empty_columns(path: Path) -> tuple[str, ...]:
    """The columns of a registered table that have no value in any row; none for other datasets."""
    return _empty_columns(path, version_of(path)) if summary(path).is_table else ()


@lru_cache(maxsize=MAX_REMEMBERED)
def has_rows(view: Path, analysis: SumTask) -> bool:
    """Whether an analysis uses any row of a view. If it cannot use the view at all, other checks give the reason."""
    from bflnode.fl.analyses.rows import Selection

    try:
        return len(Selection(analysis).rows(load_shard(view))) > 0
    except DatasetError, ValueError:
        return True


@lru_cache(maxsize=MAX_REMEMBERED)
def _view_digest(path: Path) -> str:
    """The name of a view's file has the table's version and the schema."""
    return content.view_digest(load_shard(path))


@lru_cache(maxsize=MAX_REMEMBERED)
def _empty_columns(path: Path, _version: str) -> tuple[str, ...]:
    return content.empty_columns(load_shard(path))
