"""Counts the people that a view's filters and an analysis' subset keep and exclude."""

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.rows import Selection
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.views.derivation import Derivation
from bflnode.fl.tables.views.rows import filtered_rows

Mask = NDArray[np.bool_]


@dataclass(frozen=True, slots=True)
class FilterEffect:
    """What a filter does at this site, in people. A person with several rows can count on both sides.

    Attributes:
        kept: people with a value that passes it.
        excluded: people with a value that does not. An empty cell counts on neither side.
        is_stated: whether the task states it. Otherwise it stands for the rows that remain of an analysis.
        both: people who count on both sides.
    """

    text: str
    kept: int
    excluded: int
    is_stated: bool = True
    both: int = 0

    def singles_out(self, min_cell: int) -> bool:
        """Whether it keeps or excludes some people, but fewer than `min_cell`."""
        return 0 < self.kept < min_cell or 0 < self.excluded < min_cell

    def fault(self, min_cell: int) -> str:
        """The clause that says whom it singles out."""
        verb = "keeps" if 0 < self.kept < min_cell else "excludes"
        return f"the filter {self.text} {verb} fewer than {min_cell} of this site's people"


def view_effects(table: Shard, derived: Derivation) -> tuple[FilterEffect, ...]:
    """The effect of each filter of a view on a registered table, and of all together."""
    positions = {column.name: position for position, column in enumerate(derived.dictionary.columns)}
    sets = [
        (str(one), _has_value(table, positions[one.column]), mask)
        for one, mask in filtered_rows(table, derived).items()
    ]
    if len(sets) > 1:
        texts, known, discarded = zip(*sets, strict=True)
        sets.append((", and ".join(texts), np.logical_and.reduce(known), np.logical_or.reduce(discarded)))
    return tuple(_effect(text, table, is_known & ~is_discarded, is_discarded) for text, is_known, is_discarded in sets)


def narrowed(derived: Derivation, task: SumTask) -> Derivation:
    """A view with only the filters that affect one analysis: those on its columns, and on the target of all rows."""
    if task.planned is None:
        return derived
    used = {*task.planned.columns, derived.schema.target, *(column.name for column in derived.schema.outcome_columns)}
    return replace(derived, filters=tuple(one for one in derived.filters if one.column in used))


def analysis_effects(shard: Shard, task: SumTask) -> tuple[FilterEffect, ...]:
    """The effect of each condition, of the subset, and of using complete rows; empty if the dataset is unusable."""
    try:
        selection = Selection(task)
        sets, is_used = selection.row_sets(shard), selection.rows(shard).is_used
    except (DatasetError, ValueError):
        return ()
    subset = () if task.planned is None else task.planned.subset
    effects = []
    for conditions in (*((one,) for one in subset), *([subset] if subset else [])):
        text = " and ".join(one.text for one in conditions)
        known = [_has_value(shard, selection.variables.position(one.column)) for one in conditions]
        is_excluded = np.logical_and.reduce(known) & ~sets[text]
        effects.append(_effect(text, shard, sets[text], is_excluded))
    if not is_used.all() or shard.is_view:
        text = f"for complete rows in the analysis {task.name}"
        effects.append(FilterEffect(text, count_people(shard, is_used), 0, is_stated=False))
    return tuple(effects)


def count_people(shard: Shard, is_member: Mask) -> int:
    """The people among the masked rows of a dataset or view; training rows come before test rows."""
    units = [part.units for part in (shard.train, held_out(shard)) if part.units is not None]
    return len(np.unique(np.concatenate(units)[is_member])) if units else int(np.count_nonzero(is_member))


def stored_values(shard: Shard, position: int) -> NDArray[np.float64]:
    """A column of `LabelledData.exact`; training rows come before test rows."""
    parts = [part.exact for part in (shard.train, held_out(shard)) if part.exact is not None]
    return np.concatenate([part[:, position] for part in parts])


def _effect(text: str, shard: Shard, is_kept: Mask, is_excluded: Mask) -> FilterEffect:
    kept, excluded = count_people(shard, is_kept), count_people(shard, is_excluded)
    return FilterEffect(text, kept, excluded, both=kept + excluded - count_people(shard, is_kept | is_excluded))


def _has_value(shard: Shard, position: int) -> Mask:
    return ~np.isnan(stored_values(shard, position))
