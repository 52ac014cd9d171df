"""The filters of a task, and the rule against those that single out few people.

A filter is a subset, or a bound, missing value code or dropped level that the table's dictionary does not have. The
number of people that it keeps is an answer to the requester's query, so counts and refusals stay at this site.
A staged analysis with such a filter fails alone, by an anonymous objection. Any other task is refused as a whole.
"""

from functools import lru_cache
from pathlib import Path

from bflnode.fl.analyses.site_counts.filters import FilterEffect, analysis_effects, narrowed, view_effects
from bflnode.fl.data.samples import load_shard
from bflnode.fl.formulas.text import subset_text
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.views.derivation import Derivation
from bflnode.node.ingest.datasets import MAX_REMEMBERED
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.ledger import LedgerEntry
from bflnode.node.privacy.policy import PolicyError

from .requests import Request, RequestedAnalysis, request_of
from .risks import SMALL_FILTER, decisions, is_accepted, risk_error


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
        effects += _subset_effects(store, task, name, request, analysis)
    return list(dict.fromkeys(effects))


def small_filters(store: DatasetStore, task: TaskView, name: str) -> dict[str, str]:
    """The staged analyses with a filter that singles out few of this site's people, by name, each with the reason."""
    if not _can_object(task):
        return {}
    derived, table, min_cell = store.derivation(name, task.terms), store.path(name), store.policy(name).min_cell
    request, found = request_of(store, task), dict[str, str]()
    for analysis in request.analyses:
        effects = _subset_effects(store, task, name, request, analysis)
        if derived and derived.filters:
            effects = _view_effects(table, version_of(table), narrowed(derived, analysis.task)) + effects
        if small := [effect for effect in effects if effect.singles_out(min_cell)]:
            found[analysis.task.name] = small[0].fault(min_cell)
    return found


def filter_objections(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> dict[str, str]:
    """The `small_filters` whose risk the owner has not accepted."""
    return {} if is_accepted(store, task, entry, SMALL_FILTER) else small_filters(store, task, entry.dataset)


def check_small_filters(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` for a small filter that the site cannot object to, or that the owner has not seen."""
    if is_accepted(store, task, entry, SMALL_FILTER):
        return
    if not _can_object(task):
        try:
            check_filter_sizes(store, task, entry.dataset)
        except _SmallFilterError as error:
            raise risk_error(store, task, entry, SMALL_FILTER, str(error)) from error
    elif not any(one.is_exact for one in decisions(store, task, entry)):
        for analysis, reason in small_filters(store, task, entry.dataset).items():
            raise PolicyError(
                f"{objection_warning(analysis, reason)}, so it needs your consent to this task: run "
                f"`bflnode task approve {task.key[:12]} --exact`"
            )


def objection_warning(analysis: str, reason: str) -> str:
    """The consequence of a small filter, for the owner to read before approving."""
    return (
        f"{reason}. The node will stop the analysis {analysis} before any of its counts leave, and run any others. "
        "That tells the requester that some site has so few such people, but not which site"
    )


class _SmallFilterError(PolicyError):
    """Tells the rule's refusal from a failure to read the task."""


def check_filter_sizes(store: DatasetStore, task: TaskView, name: str) -> None:
    """Raise `PolicyError` if any filter singles out few of this site's people."""
    min_cell = store.policy(name).min_cell
    for effect in filter_effects(store, task, name):
        if effect.singles_out(min_cell):
            raise _SmallFilterError(
                f"{effect.fault(min_cell)}, whom the task could expose: run `bflnode task reject {task.key[:12]}`, and "
                "do not tell the requester this reason"
            )


def _can_object(task: TaskView) -> bool:
    return not (task.profile.has_model or task.is_private or task.is_unstaged)


def _subset_effects(
    store: DatasetStore, task: TaskView, name: str, request: Request, analysis: RequestedAnalysis
) -> tuple[FilterEffect, ...]:
    one, derived = analysis.task, store.derivation(name, task.terms)
    is_filtered = bool(derived.filters) if derived else _discards_values(request, analysis.summed_columns)
    if one.analysis.evaluates_model or not (is_filtered or (one.planned and one.planned.subset)):
        return ()
    return _analysis_effects(store.view(name, task.terms), version_of(store.path(name)), one)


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
