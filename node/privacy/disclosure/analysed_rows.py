"""The number of rows behind a task's releases, for the ledger and the audit report.

A model is trained on the training split. An analysis uses training and test rows together, a regression only the
complete ones, and an evaluation only the test rows.
"""

from collections.abc import Sequence
from contextlib import suppress

from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.data.splitting import held_out
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.ledger import LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.durable import is_regular_file

from .requests import analysis_task


def analysed_rows(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> int:
    """The rows that an analysis uses of an entry's dataset; 0 if that version is gone, or the task cannot use it."""
    from bflnode.fl.analyses.rows import Selection

    assert task.terms is not None, "an analysis has terms"
    path = store.path(entry.dataset)
    with suppress(DatasetError, PolicyError, ValueError):
        if is_regular_file(path) and version_of(path) == entry.version:
            shard = load_shard(store.view(entry.dataset, task.terms))
            whole = analysis_task(store, task)
            if whole.analysis.evaluates_model:
                return len(held_out(shard))
            selections = [Selection(analysis) for analysis in whole.analyses()]
            if task.is_private:
                return max(int(selection.subset_mask(shard).sum()) for selection in selections)
            return max(len(selection.rows(shard)) for selection in selections)
    return 0


def rows_used(store: DatasetStore, task: TaskView | None, entries: Sequence[LedgerEntry]) -> int | None:
    """The most rows that a task has used of one dataset, from its ledger entries; None if that is not known."""
    if task is None or task.profile.has_model:
        return max(entry.rows for entry in entries) or None
    # Ledgers of version 0.3.0 have only the size of the training split.
    return max(entry.analysed_rows for entry in entries) or analysed_rows(store, task, entries[-1]) or None
