"""The gate's rules for the sites of tasks without noise: no result may give away a site that masks are to hide.

Two results whose cohorts differ in one site differ by exactly that site's data, so that site is the one to decide. A
newcomer's own node refuses to join. For a site that is left out, the other sites refuse until it has abstained on the
chain, or until their owners accept the risk. The chain takes abstentions only from analyses and boosted trees.
"""

from collections.abc import Iterator, Sequence

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.tables.views.derivation import listed
from bflnode.node.chain.participation import NOT_NAMED
from bflnode.node.config.home import Home
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.table_content import empty_columns, has_rows
from bflnode.node.privacy.datasets.used_data import used_data
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError

from .cohorts import names_text, release_event, released_cohort, site_accounts, strangers
from .consent import approve_command, latest_approval
from .exact import noiseless_tasks
from .requests import RequestedAnalysis, request_of
from .risks import OTHER_SITES, SITE_TOTALS, accepted_risks, is_accepted, is_already_approved, risk_error
from .site_intercepts import check_site_intercepts

_RELEASES = (Event.MODEL, Event.MASKED)
"""The steps at which a round's cohort is known."""


def check_cohort_policy(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` unless the dataset's policy allows the task's collusion threshold and its sites."""
    assert task.sums is not None, "an analysis sums vectors"
    name, policy = entry.dataset, store.policy(entry.dataset)
    if task.sums.colluders < policy.min_colluders:  # the disclosure checks count sites by the task's threshold
        raise PolicyError(
            f"it may publish sums over {task.sums.min_cohort} sites, and dataset {name} needs "
            f"{policy.min_colluders + 2}: ask for a task with colluders = {policy.min_colluders}, or see "
            f"`bflnode data policy {name} --min-colluders`"
        )
    if policy.peers and (unknown := strangers(policy, task, _cohort(task, entry))):
        raise PolicyError(
            f"the peers of dataset {name} do not include {names_text(store.home, unknown)}: see "
            f"`bflnode data policy {name} --peers`"
        )


def check_empty_analyses(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if a column without values, or a subset, leaves an analysis none of this site's rows.

    The site would count as one of the cohort and be absent from the sums, so it must give the consent of an absent one.
    """
    is_new = not (task.takes_part or is_already_approved(store, task, entry))
    if not (is_new or empty_columns(store.path(entry.dataset))):
        return
    analyses, view = request_of(store, task).analyses, store.view(entry.dataset, task.terms)
    empty = [one for one in analyses if not (one.task.analysis.evaluates_model or has_rows(view, one.task))]
    lacking = [columns for one in empty if (columns := _empty_columns(store, entry.dataset, one))]
    if not (count := len(empty if is_new else lacking)):
        return
    reason = f"dataset {entry.dataset} has no complete row that the task selects"
    if lacking:
        names = listed(list(dict.fromkeys(name for names in lacking for name in names)))
        reason = f"dataset {entry.dataset} has no values of {names}"
    if len(lacking) == len(analyses):
        raise PolicyError(
            f"{reason}, so this site has no rows for the task: stay out with `bflnode task reject {task.key[:12]}`"
        )
    if not is_accepted(store, task, entry, SITE_TOTALS):
        finding = (
            f"{reason}, so this site has no rows for {count} of the task's {len(analyses)} analyses. "
            "Subtracting them from other results can give this site's totals (a differencing attack)"
        )
        raise risk_error(store, task, entry, SITE_TOTALS, finding)


def check_masked_sites(store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry) -> None:
    """Before a task's first release, raise `RiskError` if subtraction would undo the masks of this or another task.

    `check_site_totals` has the stricter rule for a pair of analyses.
    """
    is_resuming = task.takes_part and entry.event is Event.REGISTRATION  # the approval that resumes it comes next
    if task.is_private or is_resuming or _has_released(store, task):
        return
    for other, needed in masked_cohorts(store, context, task, entry):
        gap = planned_gap(store.home, task, needed)
        if entry.event in _RELEASES:
            missing = needed - _cohort(task, entry)
            gap = f"the cohort lacks {names_text(store.home, missing)}" if missing else ""
        if gap and not is_accepted(store, task, entry, OTHER_SITES, other):
            finding = f"{gap}, {masked_sums_text(other)}"
            raise risk_error(store, task, entry, OTHER_SITES, finding)
    if task.profile.hides_updates and not task.profile.counts_in_pins:
        _check_newcomer(store, context, task, entry)


def masked_cohorts(
    store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry
) -> Iterator[tuple[TaskView, set[str]]]:
    """The masked tasks on an entry's dataset, each with the sites that a task without noise must not leave out.

    The owner names the risk once for each absent site, so that a removed member does not burden every later task.
    """
    if not any(other.pinned for other in context.tasks):
        return
    others = list(noiseless_tasks(store, context, task, entry.budget))
    for other in others:
        if not (other.pinned and released_cohort(store, other) and used_data(store, other).may_be(entry.dataset)):
            continue
        if task.profile.counts_in_pins and other.profile.counts_in_pins:
            continue
        needed = _sites_of([other]) - set(map(account_text, task.abstained))
        for later in others:
            approvals = (one for one in store.ledger.entries(later.key) if other.key in one.overrides)
            if any(OTHER_SITES in accepted_risks(one) for one in approvals) and _has_released(store, later):
                needed &= _sites_of([later]) or needed
        yield other, needed


def planned_gap(home: Home, task: TaskView, needed: set[str]) -> str:
    """How a task's settings let it run without one of these sites, as a clause; empty if they do not."""
    if (named := site_accounts(home, task.terms)) and needed - named:
        return f"the task leaves out {names_text(home, needed - named)}"
    if task.specification.clients_start < len(needed):
        return f"the task does not wait for all of {names_text(home, needed)}"
    return ""


def masked_sums_text(masked: TaskView) -> str:
    """The consequence of leaving out sites of a masked task; it follows their names."""
    return (
        f"whose data is in the masked sums of task {masked.specification.name!r} ({masked.key[:12]}). Neither task has "
        "noise, so subtracting their results can expose a site that is left out (a differencing attack)"
    )


def check_site_totals(
    store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry, others: Sequence[TaskView]
) -> None:
    """Raise `PolicyError` if the task's results, with those of other analyses, would give away a site's totals.

    Args:
        store: the home's datasets.
        context: the chain and the settings.
        task: an exact analysis.
        entry: the step that is checked.
        others: this site's other analyses.
    """
    # A cohort is pinned on the chain before its first release, so of two analyses the later one sees the earlier.
    has_released = any(one.event is Event.MASKED for one in store.ledger.entries(task.key))
    if not (has_released and task.takes_abstentions):
        for other in others:
            _check_same_sites(store, task, other, entry)
    if not has_released:
        _check_newcomer(store, context, task, entry)
        check_site_intercepts(store, task, entry, others)


def analyses_without_site(store: DatasetStore, context: GateContext, task: TaskView) -> list[TaskView]:
    """The results without noise that other sites have produced alone, and that can be subtracted from a task's."""
    return [
        other
        for other in context.tasks
        if other.id != task.id and _has_run_without_site(store, other) and _can_be_subtracted(task, other)
    ]


def newcomer_warning(store: DatasetStore, context: GateContext, task: TaskView) -> str:
    """The risk of joining sites that have run a task without this one; empty if the cohort cannot expose it."""
    assert task.sums is not None, "an analysis sums vectors"
    earlier = analyses_without_site(store, context, task)
    if not earlier or task.specification.clients_min - len(_sites_of(earlier)) >= task.sums.min_cohort:
        return ""
    return (
        f"{_ran_without_site(store, earlier[-1])}. If they take part again, subtracting the two results can give this "
        "site's totals (differencing)"
    )


def absent_sites(store: DatasetStore, task: TaskView, others: Sequence[TaskView]) -> set[str]:
    """The other sites of earlier analyses that have neither registered for a task nor abstained from it."""
    earlier = {account for other in others for account in released_cohort(store, other)}
    own = {account_text(other.participant.account) for other in others if other.participant is not None}
    return earlier - own - set(map(account_text, (*task.members, *task.abstained)))


def awaits_abstention(store: DatasetStore, context: GateContext, task: TaskView) -> bool:
    """Whether an open task leaves this site out, and its sites refuse that without this site's consent."""
    if task.refusal != NOT_NAMED or not (task.takes_abstentions and task.profile.counts_in_pins):
        return False
    named = site_accounts(store.home, task.terms)
    return any(
        other.participant.account not in task.abstained and named & released_cohort(store, other)
        for other in context.tasks
        if other.participant is not None and other.profile.counts_in_pins
    )


def abstain_command(task: TaskView) -> str:
    """The command by which a site consents to being left out of a task."""
    return f"bflnode task reject {task.key[:12]} --allow-differencing"


def _empty_columns(store: DatasetStore, name: str, analysis: RequestedAnalysis) -> tuple[str, ...]:
    used = {analysis.time, *analysis.summed_columns, *(analysis.task.planned.columns if analysis.task.planned else ())}
    return tuple(column for column in empty_columns(store.path(name)) if column in used)


def _has_released(store: DatasetStore, task: TaskView) -> bool:
    is_included = task.participant is not None and task.participant.included > 0
    return is_included or any(one.event is release_event(task) for one in store.ledger.entries(task.key))


def _has_run_without_site(store: DatasetStore, other: TaskView) -> bool:
    if other.pinned:
        return not released_cohort(store, other)
    has_output = other.round > 1 or other.status is TaskStatus.DONE
    return other.has_plain_updates and has_output and other.participant is None and bool(other.members)


def _can_be_subtracted(task: TaskView, other: TaskView) -> bool:
    """A site cannot know the dataset of a task that it was not in, so only the tasks' kinds decide."""
    if task.profile.counts_in_pins and other.profile.counts_in_pins:
        return True
    if task.profile.trains_locally and other.profile.trains_locally:
        return task.specification.architecture == other.specification.architecture
    return all(one.profile.needs_exact_consent and is_of_table(one.terms) for one in (task, other))


def _check_same_sites(store: DatasetStore, task: TaskView, other: TaskView, entry: LedgerEntry) -> None:
    found = list(_cohort_differences(store, task, other, entry))
    if found and not is_accepted(store, task, entry, OTHER_SITES, other):
        theirs = abstain_command(task).removeprefix("bflnode ")  # a whole command would get this site's --home
        ask = f": wait for the missing sites, or ask each to consent with `{theirs}`"
        if task.terms is not None and task.terms.sites:
            ask = f": ask each missing site to consent with `{theirs}`, and then approve the task again"
        finding = (
            f"compared with the analysis {other.specification.name!r} ({other.key[:12]}), {'; '.join(found)}. "
            "Subtracting their exact sums can expose the totals of the sites in which they differ (a differencing "
            f"attack){ask if task.takes_abstentions else ''}"
        )
        raise risk_error(store, task, entry, OTHER_SITES, finding)


def _cohort_differences(store: DatasetStore, task: TaskView, other: TaskView, entry: LedgerEntry) -> Iterator[str]:
    """Until the cohort is known the registered sites stand for it, so that a refusal comes before the COMMIT."""
    pinned, cohort = released_cohort(store, other), _cohort(task, entry)
    # On earlier editions a newcomer may run a version that does not protect it.
    if pinned and not task.takes_abstentions and (added := cohort - pinned):
        yield f"the cohort also has {names_text(store.home, added)}"
    needed = pinned - set(map(account_text, task.abstained))
    if (named := site_accounts(store.home, task.terms)) and needed - named:
        yield f"the task leaves out {names_text(store.home, needed - named)}"
    elif task.specification.clients_max < len(needed):
        yield (
            f"the cohort has at most {task.specification.clients_max} sites instead of {len(needed)} "
            f"({names_text(store.home, needed)})"
        )
    elif entry.event in _RELEASES and (missing := needed - cohort):
        yield f"the cohort lacks {names_text(store.home, missing)}"


def _check_newcomer(store: DatasetStore, context: GateContext, task: TaskView, entry: LedgerEntry) -> None:
    """The results of all earlier analyses can be subtracted at once, so only sites that were in none hide this one."""
    assert task.sums is not None, "an analysis sums vectors"
    cohort = _cohort(task, entry) - ({account_text(task.participant.account)} if task.participant else set())
    earlier = analyses_without_site(store, context, task)
    # Training asks at the approval, before the earlier sites have registered, so that it does not stall later.
    if entry.event in _RELEASES or task.profile.counts_in_pins:
        earlier = [other for other in earlier if cohort & _sites_of([other])]
    newcomers = len(cohort - _sites_of(earlier)) + 1
    if entry.event not in _RELEASES:
        newcomers = max(newcomers, task.specification.clients_min - len(_sites_of(earlier)))
    if newcomers >= task.sums.min_cohort:
        return
    # An owner who has accepted the risk once is still asked for each task, but need not name it again.
    approvals = (one for one in store.ledger.entries() if one.overrides and one.budget == entry.budget)
    accepted = {key for one in approvals if SITE_TOTALS in accepted_risks(one) for key in one.overrides}
    for other in earlier:
        if is_accepted(store, task, entry, SITE_TOTALS, other):
            continue
        finding = (
            f"{_ran_without_site(store, other)}, so subtracting the two results can give this site's totals (a "
            "differencing attack)"
        )
        if other.key not in accepted:
            raise risk_error(store, task, entry, SITE_TOTALS, finding)
        if task.profile.needs_exact_consent and latest_approval(store, task, entry) is None:
            raise PolicyError(f"{finding}: to accept that risk again, run `{approve_command(task)}`")


def _ran_without_site(store: DatasetStore, other: TaskView) -> str:
    sites = names_text(store.home, _sites_of([other]))
    kind = "analysis" if other.profile.counts_in_pins else "task"
    return f"{sites} ran the {kind} {other.specification.name!r} ({other.key[:12]}) without this site"


def _sites_of(analyses: Sequence[TaskView]) -> set[str]:
    return {account_text(account) for one in analyses for account in one.pinned or one.members}


def _cohort(task: TaskView, entry: LedgerEntry) -> set[str]:
    return set(entry.cohort or map(account_text, task.members))
