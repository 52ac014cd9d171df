"""The gate's rules for exact analyses, and their pins. `consent`, `cohort_rules` and `differencing` have the others.

Two exact sums that differ in a few rows expose that difference. So all analyses under one privacy budget must read the
same rows and values, whatever their datasets are called, unless the owner overrides that. From analysis version 2 on
they may select different rows of those, which `differencing` checks; a task of version 1 must use the very same ones.
Boosted trees count as an analysis of all their columns here. Their row set is the secret training split, which no
subset can approach, so `differencing` leaves them out.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.sum_terms import FIRST_VERSION
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.sums.analysis_registry import ANALYSIS_KINDS
from bflnode.node.data.datasets import MAX_REMEMBERED, OTHER_SCHEMA, summary
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.context import Context, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.state.privacy_ledger import PIN, Entry, Event
from bflnode.node.workers.sum_jobs import sum_task

from .analysed_rows import analysed_rows
from .cohort_rules import check_cohort_policy, check_empty_columns, check_site_totals
from .cohorts import has_registered_content, released_cohort
from .consent import approve_command, check_consent, is_overridden
from .requests import request_of

COUNTING_ROUNDS = 1
"""Rounds in which an analysis of version 1 only counts; later versions take one more."""

_UNKNOWN = "the data is not known to be the same"

_SECOND_EVALUATION = "it scores the same test rows again, and two similar models can differ in one person's prediction"

_DIFFERENCING = "Subtracting their exact sums can expose single records (a differencing attack): to accept that risk"

_WITHDRAWAL = (
    "People have withdrawn since that analysis, and they are the difference: subtracting the exact sums would show "
    "members the values of the very people who withdrew (a differencing attack). Other columns or a subset are refused "
    "too. To protect them, ask the requester for a task with an epsilon (describe, evaluate or a prediction model), or "
    "stay out with `bflnode task reject {task}`. To expose them nonetheless"
)


def check_analysis(store: DatasetStore, context: Context, task: TaskView, entry: Entry) -> None:
    """Raise `PolicyError` unless a dataset may take this step of an exact analysis."""
    check_consent(store, task, entry)
    check_cohort_policy(store, task, entry)
    check_empty_columns(store, task, entry)
    footprint_of(store, task, entry.dataset)
    others = [
        other
        for other in other_analyses(store, context, task, entry.budget)
        if not is_overridden(store, task, other, entry)
    ]
    for other, found in _differences(store, task, others, entry):
        if found:
            risk = _WITHDRAWAL if _has_lost_people(store, other) else _DIFFERENCING
            raise PolicyError(
                f"compared with the analysis {other.specification.name!r} ({other.key[:12]}), {'; '.join(found)}. "
                f"{risk.format(task=task.key[:12])}, run `{approve_command(task)} --allow-differencing`"
            )
    check_site_totals(store, context, task, entry, others)


def other_analyses(store: DatasetStore, context: Context, task: TaskView, budget: str) -> Iterator[TaskView]:
    """The analyses that have got sums from a budget's datasets, or still may. An unattributed one counts for all."""
    for other in context.tasks:
        if other.id == task.id or not other.profile.counts_in_pins:
            continue
        registration = last_registration(store.ledger.entries(other.key))
        is_registered = other.takes_part or (other.participant is None and registration is not None)
        is_coming = other.is_open and is_registered and store.ledger.decision(other.key) is not Event.REJECTED
        if (is_coming or released_cohort(store, other)) and (registration is None or registration.budget == budget):
            yield other


def with_footprint(store: DatasetStore, task: TaskView, registration: Entry) -> Entry:
    """A registration's entry, with the footprint that later analyses are checked against if the task is one."""
    if not task.profile.counts_in_pins:
        is_counted = not task.profile.has_model  # an analysis with an epsilon
        return replace(registration, analysed_rows=analysed_rows(store, task, registration) if is_counted else 0)
    footprint = tuple(footprint_of(store, task, registration.dataset).items())
    if has_row_sets(task) or task.profile.has_model:
        from .pin_files import save_pin
        from .row_pins import use_of

        footprint += ((PIN, save_pin(store.home, use_of(store, task, registration.dataset).pin)),)
    rows = 0 if task.profile.has_model else analysed_rows(store, task, registration)
    return replace(registration, footprint=footprint, analysed_rows=rows)


def has_row_sets(task: TaskView) -> bool:
    """Whether the leverage rule applies to a task."""
    return task.is_analysis and _is_staged(task) and not is_evaluation(task)


def is_evaluation(task: TaskView) -> bool:
    """Whether an analysis scores a model on the test rows."""
    assert task.sums is not None, "an analysis sums vectors"
    return not task.profile.has_model and ANALYSIS_KINDS[task.sums.method.name.lower()].evaluates_model


def footprint_of(store: DatasetStore, task: TaskView, name: str) -> Mapping[str, str]:
    """Digests of the rows and values that an analysis uses, in their stored order; none for a plan or for trees.

    Raises:
        PolicyError: the analysis cannot use the dataset.
    """
    assert task.terms is not None, "an analysis has terms"
    _require_schema(store, task, name)
    if task.profile.has_model or _has_plan(store, task):
        return {}
    path = store.view(name, task.terms)
    found = _footprint(path, version_of(path), task.specification, task.terms)
    if isinstance(found, str):
        raise PolicyError(f"dataset {name} cannot be analysed: {found}")
    return found


def _has_lost_people(store: DatasetStore, other: TaskView) -> bool:
    """Whether another analysis was registered with data that held somebody who has withdrawn since."""
    listed = load_withdrawals(store.home)
    return any(one.version and listed.forbids(one.version) for one in store.ledger.entries(other.key))


def _is_staged(task: TaskView) -> bool:
    return task.sums is not None and task.sums.version > FIRST_VERSION


def _has_plan(store: DatasetStore, task: TaskView) -> bool:
    return has_row_sets(task) and bool(request_of(store, task).planned)


def _require_schema(store: DatasetStore, task: TaskView, name: str) -> None:
    found = summary(store.path(name))
    if task.terms is not None and not found.is_table and task.terms.schema not in (NO_BLOB, found.schema):
        raise PolicyError(f"dataset {name} {OTHER_SCHEMA}")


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


def _differences(
    store: DatasetStore, task: TaskView, others: Sequence[TaskView], entry: Entry
) -> Iterator[tuple[TaskView, Sequence[str]]]:
    """For other analyses, why the pair counts as differencing, as clauses for a message."""
    # On edition 5, a requester must not evade the rule for evaluations by asking for version 1.
    is_new_evaluation = is_evaluation(task) and task.takes_abstentions and not released_cohort(store, task)
    if not (_is_staged(task) or is_new_evaluation or task.profile.has_model):
        yield from ((other, _footprint_differences(store, task, other, entry)) for other in others)
    elif is_evaluation(task):
        for other in filter(is_evaluation, others):
            has_scored = other.is_open or other.status is None or other.round > COUNTING_ROUNDS + _is_staged(other)
            yield other, _footprint_differences(store, task, other, entry) or (_SECOND_EVALUATION,) * has_scored
    else:
        from .row_pins import pin_conflicts

        conflicts = pin_conflicts(store, task, entry.dataset, (one for one in others if not is_evaluation(one)))
        for other in (one for one in others if one.key in conflicts):
            if found := conflicts[other.key]:
                yield other, found
            elif _footprint_differences(store, task, other, entry):
                yield other, (f"{_UNKNOWN} (its dataset has been changed or removed)",)


def _footprint_differences(store: DatasetStore, task: TaskView, other: TaskView, entry: Entry) -> Sequence[str]:
    from bflnode.fl.sums.analyses.footprint import conflicts

    registration = last_registration(store.ledger.entries(other.key))
    pinned = {key: digest for key, digest in (registration.footprint if registration else ()) if key != PIN}
    # The ledger was restored from a backup. The entry's view is that of another task.
    if not pinned and has_registered_content(store, other, replace(entry, view="")):
        with suppress(PolicyError):
            pinned = dict(footprint_of(store, other, entry.dataset))
    own = footprint_of(store, task, entry.dataset)
    return conflicts(pinned, own) if pinned and own else (_UNKNOWN,)
