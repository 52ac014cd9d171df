"""Digests of the rows and values that an analysis uses at a site, for pinning them across tasks.

Two exact sums over nearly the same rows expose the rows in which they differ. The digests are not salted, so they must
stay at the site.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.task import SumTask

from .rows import Selection

_DIFFERENCES = {
    "rows": (
        "it uses other rows (a regression drops rows with a missing value in any of its columns), or the same rows "
        "under another schema, where the node cannot recognise them"
    ),
    "test rows": "it uses other test rows",
    "report times": "it reports survival at other times",
}


def footprint(task: SumTask, shard: Shard) -> dict[str, str]:
    """Digests of "rows", "target", "time" and each "column:NAME"; for `evaluate` only of "test rows".

    Chosen "report times" are pinned too: curves at times that differ slightly would date single events.

    A row is identified by its position in the stored dataset and by its outcome.

    Raises:
        DatasetError: the analysis cannot use this dataset.
    """
    if task.analysis.evaluates_model:
        test = shard.test
        return {"test rows": _digest(test.inputs, test.labels if test.targets is None else test.targets)}
    selection = Selection(task)
    rows = selection.rows(shard)
    values = {f"column:{column.name}": row for column, row in zip(selection.columns, rows.values, strict=True)}
    values |= {"target": rows.target} | ({"time": rows.time} if selection.schema.time else {})
    values |= {"report times": np.array(task.report_times)} if task.report_times else {}
    return {"rows": _digest(rows.is_used, rows.target)} | {key: _digest(row) for key, row in values.items()}


def conflicts(pinned: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """How a new footprint contradicts the pinned one, as clauses for a message; empty if it does not."""
    keys = [key for key, digest in new.items() if pinned.get(key, digest) != digest]
    return [_DIFFERENCES[key] for key in keys if key in _DIFFERENCES] or [
        f"the {key.replace(':', ' ', 1)} has other values" for key in keys
    ]


def _digest(*arrays: NDArray[Any]) -> str:
    digest = blake2b(repr([array.shape for array in arrays]).encode(), digest_size=16)
    for array in arrays:
        digest.update(np.ascontiguousarray(array).data)
    return digest.hexdigest()
