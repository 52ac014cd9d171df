"""The filters of a task, and the gate's refusal of those that single out few people.

A filter is a subset, or a bound, missing value code or dropped level that the table's dictionary does not have. The
number of people that it keeps is an answer to the requester's query, so counts and refusals stay at this site.
"""

from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError, Shard, load_shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.formulas.text import subset_text
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.views.derivation import Derivation
from bflnode.fl.tables.views.rows import filtered_rows
from bflnode.node.data.datasets import MAX_REMEMBERED

from .context import TaskView
from .policy import PolicyError
from .requests import Request, request_of
from .store import DatasetStore, version_of

Mask = NDArray[np.bool_]


@dataclass(frozen=True, slots=True)
class FilterEffect:
    """What a filter does at this site, in people. A person with several rows can count on both sides.

    Attributes:
        kept: people with a value that passes it.
        excluded: people with a value that does not. An empty cell counts on neither side.
        is_stated: whether the task states it. Otherwise it stands for the rows that remain of an analysis.
    """

    text: str
    kept: int
    excluded: int
    is_stated: bool = True

    def singles_out(self, min_cell: int) -> bool:
        """Whether it keeps or excludes some people, but fewer than `min_cell`."""
        return 0 < self.kept < min_cell or 0 < self.excluded < min_cell


def filter_texts(store: DatasetStore, task: TaskView, name: str) -> list[str]:
    """The filters that a task applies to a dataset. They follow from public files and the dictionary alone."""
    derived = store.derivation(name, task.terms)
    planned = () if task.profile.has_model else request_of(store, task).planned
    subsets = (subset_text(analysis) for analysis in planned if analysis.subset)
    return [*(map(str, derived.filters) if derived else ()), *dict.fromkeys(subsets)]


def filter_effects(store: DatasetStore, task: TaskView, name: str) -> list[FilterEffect]:
    """The effect of each filter, of each condition of a subset, and of the rows that an analysis uses under them."""
    derived, table = store.derivation(name, task.terms), store.path(name)
    effects = list(_view_effects(table, version_of(table), derived)) if derived and derived.filters else []
    if task.profile.has_model:
        return effects
    request = request_of(store, task)
    for analysis in request.analyses:
        one = analysis.task
        is_filtered = bool(derived.filters) if derived else _discards_values(request, analysis.summed_columns)
        if not one.analysis.evaluates_model and (is_filtered or (one.planned and one.planned.subset)):
            path = store.view(name, task.terms)
            effects += _analysis_effects(path, version_of(table), one)
    return list(dict.fromkeys(effects))


def check_filter_sizes(store: DatasetStore, task: TaskView, name: str) -> None:
    """Raise `PolicyError` if a filter singles out few of this site's people. No approval overrides that."""
    min_cell = store.policy(name).min_cell
    for effect in filter_effects(store, task, name):
        if effect.singles_out(min_cell):
            verb = "keeps" if 0 < effect.kept < min_cell else "excludes"
            raise PolicyError(
                f"the filter {effect.text} {verb} fewer than {min_cell} of this site's people, whom exact sums could "
                f"expose: run `bflnode task reject {task.key[:12]}`, and do not tell the requester this reason"
            )


def count_people(shard: Shard, is_member: Mask) -> int:
    """The people among the masked rows of a dataset or view; training rows come before test rows."""
    units = [part.units for part in (shard.train, held_out(shard)) if part.units is not None]
    return len(np.unique(np.concatenate(units)[is_member])) if units else int(np.count_nonzero(is_member))


def stored_values(shard: Shard, position: int) -> NDArray[np.float64]:
    """A column of `LabelledData.exact`; training rows come before test rows."""
    parts = [part.exact for part in (shard.train, held_out(shard)) if part.exact is not None]
    return np.concatenate([part[:, position] for part in parts])


def _has_value(shard: Shard, position: int) -> Mask:
    return ~np.isnan(stored_values(shard, position))


def _discards_values(request: Request, names: tuple[str, ...]) -> bool:
    """A stored dataset has no dictionary, so any bound or missing value code of its schema may be meant as a filter."""
    columns = () if request.schema is None else (*request.schema.columns, *request.schema.outcome_columns)
    return any(
        column.missing or (isinstance(column, NumberColumn) and (column.low, column.high) != (None, None))
        for column in columns
        if column.name in names
    )


@lru_cache(maxsize=MAX_REMEMBERED)
def _view_effects(path: Path, _version: str, derived: Derivation) -> tuple[FilterEffect, ...]:
    table = load_shard(path)
    positions = {column.name: position for position, column in enumerate(derived.dictionary.columns)}
    sets = [
        (str(one), _has_value(table, positions[one.column]), mask)
        for one, mask in filtered_rows(table, derived).items()
    ]
    if len(sets) > 1:
        texts, known, discarded = zip(*sets, strict=True)
        sets.append((", and ".join(texts), np.logical_and.reduce(known), np.logical_or.reduce(discarded)))
    return tuple(
        FilterEffect(text, count_people(table, is_known & ~is_discarded), count_people(table, is_discarded))
        for text, is_known, is_discarded in sets
    )


@lru_cache(maxsize=MAX_REMEMBERED)
def _analysis_effects(path: Path, _version: str, task: SumTask) -> tuple[FilterEffect, ...]:
    """Empty if the analysis cannot use the dataset, which the gate reports by itself."""
    from bflnode.fl.sums.analyses.rows import Selection

    shard = load_shard(path)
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
        effects.append(FilterEffect(text, count_people(shard, sets[text]), count_people(shard, is_excluded)))
    if not is_used.all() or shard.is_view:
        text = f"for complete rows in the analysis {task.name}"
        effects.append(FilterEffect(text, count_people(shard, is_used), 0, is_stated=False))
    return tuple(effects)
