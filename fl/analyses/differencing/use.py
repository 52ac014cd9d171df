"""One task's use of a dataset at a site: its rows, columns and row sets, from which its pin follows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from bflnode.fl.analyses.rows import persons_of
from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema

from .columns import Columns, Keys, Positions, numbered, positions_in
from .leverage import Mask
from .overlaps import Overlaps
from .pins import Pin
from .row_sets import without_empty_cells


@dataclass(frozen=True)
class Use:
    """One task's use of a dataset as it is now.

    Attributes:
        sets: (sets, rows), the row sets without empty cells; `actual` has them as they are summed.
        trained: the columns of a task that trains a model. It has no analyses, and its one set is the training rows.
    """

    shard: Shard
    columns: Columns
    overlaps: Overlaps
    sets: Mask
    actual: Mask
    unlabelled: Keys
    trained: tuple[str, ...] = ()

    @property
    def persons(self) -> Keys | None:
        """The person of each row; None without identifiers."""
        return persons_of(self.shard)

    @property
    def columns_with_empty_cells(self) -> list[str]:
        """The task's columns that have an empty cell in a row which it would otherwise use."""
        is_moved = (self.sets != self.actual).any(axis=0)
        tables = [part.exact for part in (self.shard.train, held_out(self.shard)) if part.exact is not None]
        return [
            column.name
            for position, column in enumerate(Schema.from_bytes(self.shard.schema).columns)
            if column.name in self.overlaps.columns
            and np.isnan(np.concatenate([table[:, position] for table in tables])[is_moved]).any()
        ]

    def moved_rows(self, pin: Pin, positions: Positions) -> int:
        """For two tasks that train a model, the rows that only one trains on; `positions` are a `Comparison`'s."""
        before, is_found = np.unpackbits(pin.chosen[0], count=len(pin.keys)).astype(np.bool_), positions >= 0
        return int(np.count_nonzero(before[is_found] != self.sets[0, positions[is_found]]))

    @cached_property
    def pin(self) -> Pin:
        """The record that later tasks are compared with."""
        columns, order = self.columns, self.columns.order
        used, times = columns.keys_of(self.trained or self.overlaps.columns), dict[str, tuple[float, ...]]()
        for one in self.overlaps.analyses:
            for key in columns.keys_of([one.time] if one.task.report_times else []):
                times[key] = tuple(sorted({*times.get(key, ()), *one.task.report_times}))
        return Pin(
            keys=columns.keys[order],
            content=np.zeros(0, np.uint64) if columns.has_identifiers else numbered(columns.content(used)[order]),
            columns=columns.digests(used, order),
            target=columns.target,
            dropped=columns.dropped,
            unlabelled=self.unlabelled,
            chosen=np.packbits(self.sets[:, order], axis=1),
            actual=np.packbits(self.actual[:, order], axis=1),
            report_times=times,
        )


def read_use(
    analyses: Sequence[SumTask], shard: Shard, salt: bytes, source: tuple[Shard, Mapping[str, Mask]] | None
) -> Use:
    """Compute a task's use of a dataset; raises `ValueError` if it cannot use it.

    Args:
        analyses: the task's, with `by` expanded; none for a task that trains a model on all of its schema's columns.
        shard: with row keys.
        salt: a secret of the site.
        source: for a view, its registered table and, by column, the table's rows whose value the view discards.
    """
    overlaps, keys = Overlaps(analyses), _row_keys(shard)
    actual = overlaps.masks(shard) if analyses else np.arange(len(keys))[None] < len(shard.train)
    filtered, unlabelled = None, np.zeros(0, np.uint64)
    if source is not None:
        table, masks = _row_keys(source[0]), source[1]
        positions = positions_in(table, keys)
        is_unlabelled = ~masks.get(Schema.from_bytes(shard.schema).target, np.zeros(len(table), np.bool_))
        is_unlabelled[positions] = False
        filtered, unlabelled = {name: mask[positions] for name, mask in masks.items()}, np.sort(table[is_unlabelled])
    if not analyses:
        schema = Schema.from_bytes(shard.schema)
        trained = (schema.target, *(column.name for column in schema.columns))
        return Use(shard, Columns(shard, keys, salt), overlaps, actual, actual, unlabelled, trained)
    filled = without_empty_cells(shard, overlaps.columns, filtered)
    sets = actual if filled is shard else overlaps.masks(filled)
    return Use(shard, Columns(shard, keys, salt), overlaps, sets, actual, unlabelled)


def _row_keys(shard: Shard) -> Keys:
    return np.concatenate([part.row_keys for part in (shard.train, held_out(shard)) if part.row_keys is not None])
