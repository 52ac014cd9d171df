"""The history of a site's outputs without noise, and the rule that their data must not change.

Two exact sums that differ in a few rows expose that difference. So all analyses under one privacy budget must read the
same rows and values, whatever their datasets are called, unless the owner overrides that. From analysis version 2 on
they may select different rows of those, which `differencing` checks; a task of version 1 must use the very same ones.
Boosted trees count as an analysis of all their columns here. Their row set is the secret training split, which no
subset can approach, so `differencing` leaves them out.

Evaluations and Newton's sums have pins too, and conflict with any pin that has some of their rows. Trained models have
none, and count once somebody has withdrawn from their dataset. Data that this home has no record of counts as changed.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.sum_terms import FIRST_VERSION
from bflnode.consensus.chain.terms import NO_BLOB, Terms, selection_of
from bflnode.fl.analyses.differencing.pins import OTHER_TIMES
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.node.ingest.datasets import MAX_REMEMBERED, OTHER_SCHEMA, summary
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.sent_data import sent_without_noise
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.datasets.used_data import used_data
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.privacy.ledger import PIN, Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.workers.aggregation.sum_planning import sum_task

from .analysed_rows import analysed_rows
from .cohorts import has_registered_content, released_cohort
from .requests import request_of
from .risks import CHANGED_DATA, REPEATED_QUERY, is_accepted, risk_error
from .supplied_weights import starts_from_supplied_weights

COUNTING_ROUNDS = 1
"""Rounds in which an analysis of version 1 only counts; later versions take one more."""

_UNKNOWN = "the data is not known to be the same"

_CHANGED = f"{_UNKNOWN} (its dataset has been changed or removed)"

_UNRECORDED = f"{_UNKNOWN} (this home was rebuilt or has lost its data key)"

_SECOND_EVALUATION = "it scores the same test rows again, and two similar models can differ in one person's prediction"

_DIFFERENCING = "Subtracting their exact sums can expose single records (a differencing attack)"

_WITHDRAWN = "People have withdrawn since that task, and they are the difference"

_POSSIBLY_WITHDRAWN = "People have withdrawn, and this home lacks the records to rule out that they were in that task"

_WITHDRAWAL = (
    "{cause}: subtracting the results would show members the values of the very people who withdrew (a differencing "
    "attack). Other columns or a subset are refused too. To protect them, ask the requester for a task with an epsilon "
    "(describe, evaluate or a prediction model), or stay out with `bflnode task reject {task}`"
)


def check_history(store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if a task's exact figures and an earlier output without noise would differ in a few rows."""
    if task.profile.counts_in_pins:
        footprint_of(store, task, entry.dataset)
    others = list(noiseless_tasks(store, context, task, entry.budget))
    conflicts = [*_differences(store, task, [one for one in others if _needs_same_data(task, one)], entry)]
    if not task.takes_part:  # afterwards, it is for the later task to be compared with this one
        conflicts += [(one, _changes(store, task, one, entry)) for one in others if not _needs_same_data(task, one)]
        conflicts += [(one, (_SECOND_EVALUATION,)) for one in others if _repeats_metric(store, task, one, entry)]
    for other, clauses in conflicts:
        repeats = [clause for clause in clauses if clause in (_SECOND_EVALUATION, OTHER_TIMES)]
        changes = [clause for clause in clauses if clause not in repeats]
        for risk, found in ((CHANGED_DATA, changes), (REPEATED_QUERY, repeats)):
            if found and not is_accepted(store, task, entry, risk, other):
                effect = _effect_of_change(store, task, other) if risk == CHANGED_DATA else _DIFFERENCING
                label = f"{'task' if other.profile.has_model else 'analysis'} {other.specification.name!r}"
                finding = f"compared with the {label} ({other.key[:12]}), {'; '.join(found)}. {effect}"
                raise risk_error(store, task, entry, risk, finding)


def noiseless_tasks(store: DatasetStore, context: GateContext, task: TaskView, budget: str) -> Iterator[TaskView]:
    """The other tasks that have got output without noise from a budget's datasets, or still may.

    A task whose dataset is not known counts for all budgets.
    """
    for other in context.tasks:
        if other.id == task.id or other.is_private:
            continue
        entries = store.ledger.entries(other.key)
        registration = last_registration(entries)
        is_registered = other.takes_part or (other.participant is None and registration is not None)
        is_coming = other.is_open and is_registered and store.ledger.decision(other.key) is not Event.REJECTED
        has_released = sent_without_noise(other, entries).allows_differencing
        if (is_coming or has_released) and (registration is None or registration.budget == budget):
            yield other


def other_analyses(store: DatasetStore, context: GateContext, task: TaskView, budget: str) -> Iterator[TaskView]:
    """The analyses and boosted trees among `noiseless_tasks`."""
    return (other for other in noiseless_tasks(store, context, task, budget) if other.profile.counts_in_pins)


def with_footprint(store: DatasetStore, task: TaskView, registration: LedgerEntry) -> LedgerEntry:
    """A registration's entry, with the footprint that later tasks are checked against if it has exact sums."""
    rows = 0 if task.profile.has_model else analysed_rows(store, task, registration)
    footprint = tuple(footprint_of(store, task, registration.dataset).items()) if task.profile.counts_in_pins else ()
    if _has_pin(task) and not task.is_unstaged:
        from .pin_files import save_pin
        from .row_pins import use_of

        with suppress(PolicyError):  # `check_history` refuses a task that cannot do without its pin
            footprint += ((PIN, save_pin(store.home, use_of(store, task, registration.dataset).pin)),)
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


def _has_pin(task: TaskView) -> bool:
    return task.has_exact_sums and is_of_table(task.terms)


def _needs_same_data(task: TaskView, other: TaskView) -> bool:
    """Whether two tasks conflict unless their data is known to be equal. Other pairs need evidence of a change."""
    if not (task.profile.counts_in_pins and other.profile.counts_in_pins):
        return False
    is_first_version = task.is_unstaged and not (is_evaluation(task) and task.takes_abstentions)
    return is_first_version or is_evaluation(task) == is_evaluation(other)


def _repeats_metric(store: DatasetStore, task: TaskView, other: TaskView, entry: LedgerEntry) -> bool:
    """Whether both tasks score supplied weights, at least one with `select`. `_differences` has two analyses."""
    if not (_scores_supplied_weights(other) and _scores_supplied_weights(task)):
        return False
    if _trains(task) and _trains(other) and task.specification.initial_model == other.specification.initial_model:
        return False  # such as one recipe with other hyperparameters
    has_other_data = used_data(store, other).dataset not in ("", entry.dataset)
    is_unrelated = has_other_data and task.specification.architecture != other.specification.architecture
    if is_unrelated and (_trains(task) or _trains(other)):
        return False
    return other.profile.has_model or (task.profile.has_model and _has_scored(other))


def _trains(task: TaskView) -> bool:
    return (selection := selection_of(task.terms)) is not None and selection.trains


def _scores_supplied_weights(task: TaskView) -> bool:
    """Training counts even where it skips the initial model, since a tiny learning rate leaves that unchanged."""
    if selection_of(task.terms) is not None:
        return not _trains(task) or starts_from_supplied_weights(task)
    return task.is_analysis and is_evaluation(task)


def _has_scored(evaluation: TaskView) -> bool:
    """Whether an analysis has got past its counting rounds, or still may."""
    counting_rounds = COUNTING_ROUNDS + _is_staged(evaluation)
    return evaluation.is_open or evaluation.status is None or evaluation.round > counting_rounds


def _changes(store: DatasetStore, task: TaskView, other: TaskView, entry: LedgerEntry) -> Sequence[str]:
    """The evidence that another task has used nearly the same data, as clauses for a message."""
    if _has_pin(task) and _has_pin(other):
        from .row_pins import common_row_changes

        if (found := common_row_changes(store, task, entry.dataset, other)) is not None:
            return found
    used = used_data(store, other)
    if not used.may_be(entry.dataset):
        return ()
    if used.has_withdrawn_people:
        return ("it uses other rows",)
    if other.participant is None or has_registered_content(store, other, replace(entry, view="")):
        return ()
    if used.may_have_withdrawn_people or (task.has_exact_sums and other.has_exact_sums):
        return (_unknown_change(store, other),)
    return ()


def _unknown_change(store: DatasetStore, other: TaskView) -> str:
    """The clause for data that cannot be compared with another task's."""
    return _UNRECORDED if used_data(store, other).is_from_lost_home else _CHANGED


def _effect_of_change(store: DatasetStore, task: TaskView, other: TaskView) -> str:
    """The consequence of accepting `CHANGED_DATA` for a pair of tasks."""
    used = used_data(store, other)
    if not used.may_have_withdrawn_people:
        return _DIFFERENCING
    cause = _WITHDRAWN if used.has_withdrawn_people else _POSSIBLY_WITHDRAWN
    return _WITHDRAWAL.format(cause=cause, task=task.key[:12])


def _is_staged(task: TaskView) -> bool:
    return task.sums is not None and task.sums.is_analysis and task.sums.version > FIRST_VERSION


def _has_plan(store: DatasetStore, task: TaskView) -> bool:
    return has_row_sets(task) and bool(request_of(store, task).planned)


def _require_schema(store: DatasetStore, task: TaskView, name: str) -> None:
    found = summary(store.path(name))
    if task.terms is not None and not found.is_table and task.terms.schema not in (NO_BLOB, found.schema):
        raise PolicyError(f"dataset {name} {OTHER_SCHEMA}")


@lru_cache(maxsize=MAX_REMEMBERED)
def _footprint(path: Path, _version: str, specification: TaskSpecification, terms: Terms) -> Mapping[str, str] | str:
    """The footprint, or the reason why there is none: each status asks again, and must not load the dataset."""
    from bflnode.fl.analyses.footprint import footprint

    shard = load_shard(path)
    try:
        return footprint(
            sum_task(specification, terms, lambda blob: shard.schema if blob == terms.schema else b""), shard
        )
    except (DatasetError, ValueError) as error:
        return str(error)


def _differences(
    store: DatasetStore, task: TaskView, others: Sequence[TaskView], entry: LedgerEntry
) -> Iterator[tuple[TaskView, Sequence[str]]]:
    """For other analyses, why the pair counts as differencing, as clauses for a message."""
    if not task.profile.counts_in_pins:
        return
    # On edition 5, a requester must not evade the rule for evaluations by asking for version 1.
    is_new_evaluation = is_evaluation(task) and task.takes_abstentions and not released_cohort(store, task)
    if not (_is_staged(task) or is_new_evaluation or task.profile.has_model):
        yield from ((other, _footprint_differences(store, task, other, entry)) for other in others)
    elif is_evaluation(task):
        for other in filter(is_evaluation, others):
            yield (
                other,
                [*_footprint_differences(store, task, other, entry), *[_SECOND_EVALUATION] * _has_scored(other)],
            )
    else:
        from .row_pins import pin_conflicts

        conflicts = pin_conflicts(store, task, entry.dataset, (one for one in others if not is_evaluation(one)))
        for other in (one for one in others if one.key in conflicts):
            if found := conflicts[other.key]:
                yield other, found
            elif _footprint_differences(store, task, other, entry):
                yield other, (_unknown_change(store, other),)


def _footprint_differences(store: DatasetStore, task: TaskView, other: TaskView, entry: LedgerEntry) -> Sequence[str]:
    from bflnode.fl.analyses.footprint import conflicts

    registration = last_registration(store.ledger.entries(other.key))
    pinned = {key: digest for key, digest in (registration.footprint if registration else ()) if key != PIN}
    # The ledger was restored from a backup. The entry's view is that of another task.
    if not pinned and has_registered_content(store, other, replace(entry, view="")):
        with suppress(PolicyError):
            pinned = dict(footprint_of(store, other, entry.dataset))
    own = footprint_of(store, task, entry.dataset)
    return conflicts(pinned, own) if pinned and own else (_UNKNOWN,)
