"""The filters of a task, and the gate's refusal of those that single out few people.

A filter is a subset, or a bound, missing value code or dropped level that the table's dictionary does not have. The
number of people that it keeps is an answer to the requester's query, so counts and refusals stay at this site.
"""

from functools import lru_cache
from pathlib import Path

from bflnode.fl.data.samples import load_shard
from bflnode.fl.formulas.text import subset_text
from bflnode.fl.sums.site_counts.filters import FilterEffect, analysis_effects, view_effects
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.views.derivation import Derivation
from bflnode.node.data.datasets import MAX_REMEMBERED
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.policy import PolicyError

from .requests import Request, request_of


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
    return view_effects(load_shard(path), derived)


@lru_cache(maxsize=MAX_REMEMBERED)
def _analysis_effects(path: Path, _version: str, task: SumTask) -> tuple[FilterEffect, ...]:
    return analysis_effects(load_shard(path), task)
