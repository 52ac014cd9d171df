"""The gate's rules for exact analyses, and their row pins. `consent` and `cohort_rules` have the other rules.

Two exact sums that differ in a few rows, or in one site, expose that difference. So all analyses under one privacy
budget must have the same cohort, rows and values, whatever their datasets are called, unless the owner overrides that.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.node.data.datasets import MAX_REMEMBERED, OTHER_SCHEMA, summary
from bflnode.node.state.privacy_ledger import Entry, Event
from bflnode.node.workers.sum_jobs import sum_task

from .analysed_rows import analysed_rows
from .budget import last_registration
from .cohort_rules import check_cohort_policy, check_site_totals
from .cohorts import has_registered_content, released_cohort
from .consent import approve_command, check_consent, is_overridden
from .context import Context, TaskView
from .policy import PolicyError
from .store import DatasetStore, version_of


def check_analysis(store: DatasetStore, context: Context, task: TaskView, entry: Entry) -> None:
    """Raise `PolicyError` unless a dataset may take this step of an exact analysis."""
    check_consent(store, task, entry)
    check_cohort_policy(store, task, entry)
    own = footprint_of(store, task, entry.dataset)
    others = [
        other
        for other in other_analyses(store, context, task, entry.budget)
        if not is_overridden(store, task, other, entry)
    ]
    for other in others:
        if found := _row_differences(store, other, entry, own):
            raise PolicyError(
                f"compared with the analysis {other.specification.name!r} ({other.key[:12]}), {'; '.join(found)}. "
                "Subtracting their exact sums can expose single records (a differencing "
                f"attack): to accept that risk, run `{approve_command(task)} --allow-differencing`"
            )
    check_site_totals(store, context, task, entry, others)


def other_analyses(store: DatasetStore, context: Context, task: TaskView, budget: str) -> Iterator[TaskView]:
    """The analyses that have got sums from a budget's datasets, or still may. An unattributed one counts for all."""
    for other in context.tasks:
        if other.id == task.id or not other.is_analysis:
            continue
        registration = last_registration(store.ledger.entries(other.key))
        is_registered = other.takes_part or (other.participant is None and registration is not None)
        is_coming = other.is_open and is_registered and store.ledger.decision(other.key) is not Event.REJECTED
        if (is_coming or released_cohort(store, other)) and (registration is None or registration.budget == budget):
            yield other


def with_footprint(store: DatasetStore, task: TaskView, registration: Entry) -> Entry:
    """A registration's entry, with the footprint that later analyses are checked against if the task is one."""
    if not task.is_analysis:
        return registration
    footprint = tuple(footprint_of(store, task, registration.dataset).items())
    return replace(registration, footprint=footprint, analysed_rows=analysed_rows(store, task, registration))


def footprint_of(store: DatasetStore, task: TaskView, name: str) -> Mapping[str, str]:
    """Digests of the rows and values that an analysis uses; raises `PolicyError` if it cannot use the dataset."""
    assert task.terms is not None, "an analysis has terms"
    path = store.path(name)
    if task.terms.schema not in (NO_BLOB, summary(path).schema):
        raise PolicyError(f"dataset {name} {OTHER_SCHEMA}")
    found = _footprint(path, version_of(path), task.specification, task.terms)
    if isinstance(found, str):
        raise PolicyError(f"dataset {name} cannot be analysed: {found}")
    return found


@lru_cache(maxsize=MAX_REMEMBERED)
def _footprint(path: Path, _version: str, specification: TaskSpecification, terms: Terms) -> Mapping[str, str] | str:
    """The footprint, or the reason why there is none: each status asks again, and must not load the dataset."""
    from bflnode.fl.sums.analyses.footprint import footprint

    shard = load_shard(path)
    try:
        return footprint(
            sum_task(specification, terms, lambda blob: shard.schema if blob == terms.schema else b""), shard
        )
    except (DatasetError, ValueError) as error:
        return str(error)


def _row_differences(store: DatasetStore, other: TaskView, entry: Entry, own: Mapping[str, str]) -> list[str]:
    from bflnode.fl.sums.analyses.footprint import conflicts

    registration = last_registration(store.ledger.entries(other.key))
    pinned = dict(registration.footprint) if registration else {}
    if not pinned and has_registered_content(store, other, entry):  # the ledger was restored from a backup
        with suppress(PolicyError):
            pinned = dict(footprint_of(store, other, entry.dataset))
    return conflicts(pinned, dict(own)) if pinned else ["the data is not known to be the same"]
