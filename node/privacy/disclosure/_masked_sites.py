"""The risk that a task without noise exposes a site that secure aggregation hides in another task without noise.

A masked sum over some sites, minus the outputs of all but one of them, is that site's own update. `cohort_rules`
refuses this between analyses and boosted trees. Every other pair of tasks gets a warning from the chain's records.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.home import Home
from bflnode.node.formatting import printable, short
from bflnode.node.privacy.context import Context, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.state.privacy_ledger import Approval

from .cohorts import names_text, site_accounts

_SUBTRACTING = "Neither task has noise, so subtracting their results can give"


@dataclass(frozen=True, slots=True)
class _Gap:
    """How a task can differ from the cohort of a masked task.

    Attributes:
        cohort: the sites that have not consented to being left out.
        excluded: those that cannot take part.
        unawaited: how many of them the task starts without, at least.
        is_possible: whether the task can run without one of them.
    """

    cohort: frozenset[str]
    excluded: frozenset[str]
    unawaited: int
    is_possible: bool


def absence_warning(home: Home, tasks: Sequence[TaskView], task: TaskView, *, is_own: bool = False) -> str:
    """The warning that a task leaves out a site of a masked task, or may do so; otherwise empty.

    With `is_own`, only the masked tasks that have this site in their cohort count.
    """
    gaps = [(other, _gap(home, task, other)) for other in _masked_tasks(home, tasks[::-1], task, is_own=is_own)]
    for other, gap in sorted(gaps, key=lambda pair: (not pair[1].excluded, not pair[1].unawaited)):
        if gap.excluded:
            cause = f"this task leaves out {names_text(home, gap.excluded)}"
        elif gap.unawaited:
            cause = f"this task does not wait for all of {names_text(home, gap.cohort)}"
        elif gap.is_possible:
            cause = f"one of {names_text(home, gap.cohort)} may stay out of this task"
        else:
            continue
        return printable(
            f"{cause}, whose data is in the masked sums of {_label(other)}. {_SUBTRACTING} the sums or the update of "
            "a site that is left out, without its consent"
        )
    return ""


def site_warnings(home: Home, context: Context, task: TaskView) -> list[str]:
    """The warnings for a site's owner: about the other sites, and about joining their masked sums as a newcomer."""
    if task.is_private or not task.is_open:
        return []
    found = [absence_warning(home, context.tasks, task, is_own=True)]
    missed = [one for one in _comparable(context.tasks, task) if one.participant is None and _has_output(one)]
    if task.profile.hides_updates and missed and not (task.takes_part or task.refusal):
        found.append(
            printable(
                f"other sites ran {_label(missed[-1])} without this site. {_SUBTRACTING} this site's own sums or "
                "update despite the masks"
            )
        )
    return list(filter(None, found))


def needs_owner(store: DatasetStore, context: Context, task: TaskView) -> bool:
    """Whether automatic approval must not take a task, because it excludes or does not await such a site.

    Once the owner has approved one task with the same gap, later ones pass. A removed member would otherwise end
    automatic approval for good.
    """
    if task.is_private or task.is_founding or task.requester in context.series_requesters:
        return False
    home = store.home
    for other in _masked_tasks(home, context.tasks, task, is_own=True):
        gap = _gap(home, task, other)
        if not (gap.excluded or gap.unawaited):
            continue
        later = _comparable(context.tasks[context.tasks.index(other) + 1 :], other)
        if not any(_is_approved(store, one) and _gap(home, one, other) == gap for one in later):
            return True
    return False


def _comparable(tasks: Sequence[TaskView], task: TaskView) -> Iterator[TaskView]:
    """The other tasks whose results can be subtracted from a task's, unless `cohort_rules` covers the pair."""
    for other in () if task.is_private else tasks:
        if other.id == task.id or other.is_private or is_of_table(other.terms) != is_of_table(task.terms):
            continue
        if not (task.profile.counts_in_pins and other.profile.counts_in_pins):
            yield other


def _masked_tasks(home: Home, tasks: Sequence[TaskView], task: TaskView, *, is_own: bool) -> Iterator[TaskView]:
    """Those that have released a sum with one of the sites that the task admits."""
    masked = [other for other in _comparable(tasks, task) if other.pinned]
    named = site_accounts(home, task.terms) if masked else set()
    for other in masked:
        cohort = set(map(account_text, other.pinned))
        if (not is_own or account_text(home.load_account()) in cohort) and (not named or named & cohort):
            yield other


def _gap(home: Home, task: TaskView, masked: TaskView) -> _Gap:
    """Under masks, another member in a site's place keeps that site hidden. Without masks it does not."""
    cohort = frozenset(map(account_text, masked.pinned)) - set(map(account_text, task.abstained))
    admitted, specification = site_accounts(home, task.terms), task.specification
    # Exact sums can be subtracted exactly, so there the shortest wait counts.
    awaited = specification.clients_min if task.profile.needs_exact_consent else specification.clients_start
    is_full = specification.clients_min >= (len(admitted) or len(cohort))
    needs_all = is_full and (task.profile.hides_updates or bool(admitted))
    return _Gap(cohort, cohort - (admitted or cohort), max(0, len(cohort) - awaited), not needs_all)


def _has_output(task: TaskView) -> bool:
    return bool(task.pinned) if task.profile.hides_updates else task.round > 1 or task.status is TaskStatus.DONE


def _is_approved(store: DatasetStore, task: TaskView) -> bool:
    return any(entry.approval is Approval.MANUAL for entry in store.ledger.entries(task.key))


def _label(task: TaskView) -> str:
    return f"task {task.specification.name!r} ({short(task.key)})"
