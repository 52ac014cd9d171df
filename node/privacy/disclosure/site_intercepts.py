"""The gate's rule for linear models with an intercept per site.

Such a model sums squares around each site's own means. Subtracted from pooled squares of the same column, they leave
the sum over sites of total² / rows. A member who removes its own term and those of the colluders can solve that for the
rows and the mean of each of two remaining sites. Cox models sum within risk sets, and are exempt.
"""

from collections.abc import Iterator, Sequence

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.fl.tables.schemas.columns import comparable
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.state.privacy_ledger import Entry, Event

from .cohorts import released_cohort
from .requests import RequestedAnalysis, request_of
from .risks import SITE_MEANS, is_accepted, risk_error

_FIX = 'ask for site_effects = "none"'


def check_site_intercepts(store: DatasetStore, task: TaskView, entry: Entry, others: Sequence[TaskView]) -> None:
    """Raise `PolicyError` if too few sites would release both kinds of squares, within a plan or across tasks."""
    assert task.sums is not None, "an analysis sums vectors"
    needed = task.sums.min_cohort + 1
    is_known = entry.event in (Event.MODEL, Event.MASKED)
    most = len(entry.cohort or task.members) if is_known else task.specification.clients_max
    for other, text in _pairs(store, task, others):
        sites = most if other is task else min(most, len(released_cohort(store, other)))
        if sites >= needed:
            continue
        finding = f"{text}. With fewer than {needed} sites, their difference gives each site's row count and mean"
        if other is task:
            raise PolicyError(f"{finding}: {_FIX} in the linear model, or for at least {needed} sites")
        if not is_accepted(store, task, entry, SITE_MEANS, other):
            finding += f": {_FIX} in the linear model if it has not run yet"
            raise risk_error(store, task, entry, SITE_MEANS, finding)


def has_intercept_pair(store: DatasetStore, task: TaskView, others: Sequence[TaskView]) -> bool:
    """Whether the rule refuses the task because of another one, should too few sites take part."""
    return any(other is not task for other, _ in _pairs(store, task, others))


def site_intercept_warnings(store: DatasetStore, task: TaskView, others: Sequence[TaskView]) -> list[str]:
    """One warning for each task, this one included, with which the rule applies at any number of sites."""
    texts = [text for _, text in _pairs(store, task, others)]
    imputed = [one.task.name for one in request_of(store, task).analyses if _imputes_within_sites(one)]
    if imputed and not texts:
        texts.append(
            f"the imputations of {imputed[0]} sum squares within sites, and other analyses may pool the same ones"
        )
    return [
        f"{text}. Their difference shows how the sites' means differ, and with few sites each site's own mean. "
        f"To avoid that, {_FIX}"
        for text in texts
    ]


def _pairs(store: DatasetStore, task: TaskView, others: Sequence[TaskView]) -> Iterator[tuple[TaskView, str]]:
    """The task itself and the released analyses that complete such a pair, each with a description."""
    own = request_of(store, task).analyses
    if column := _common_column(own, own):
        yield task, f"the plan has both a linear model with site intercepts and pooled sums of {column}"
    for other in others:
        if not released_cohort(store, other):
            continue  # it is checked against this task before its own release
        label = f"the analysis {other.specification.name!r} ({other.key[:12]})"
        try:
            theirs = request_of(store, other).analyses
        except PolicyError:
            if any(map(_is_centred, own)) or (any(map(_is_pooled, own)) and _may_be_centred(other)):
                yield other, f"the files of {label} are missing, so it may have used the same columns"
            continue
        if column := _common_column(own, theirs):
            yield other, f"it has a linear model with site intercepts, and {label} has pooled sums of {column}"
        elif column := _common_column(theirs, own):
            yield other, f"it has pooled sums of {column}, and {label} has a linear model with site intercepts"


def _common_column(centred: Sequence[RequestedAnalysis], pooled: Sequence[RequestedAnalysis]) -> str:
    names = {comparable(name) for one in pooled if _is_pooled(one) for name in one.summed_columns}
    found = (name for one in centred if _is_centred(one) for name in one.summed_columns if comparable(name) in names)
    return next(found, "")


def _is_centred(analysis: RequestedAnalysis) -> bool:
    return analysis.task.method == "linear" and analysis.task.has_site_effects


def _imputes_within_sites(analysis: RequestedAnalysis) -> bool:
    task = analysis.task
    return task.planned is not None and task.planned.imputations > 0 and task.has_site_effects


def _is_pooled(analysis: RequestedAnalysis) -> bool:
    """From version 2 on, the leverage checks of the other regressions sum raw cross-products."""
    task, kind = analysis.task, analysis.task.analysis
    if _is_centred(analysis) or kind.evaluates_model or kind.follow_up == "required":
        return False
    return not (kind.is_regression and task.has_site_effects and task.version == 1)


def _may_be_centred(task: TaskView) -> bool:
    assert task.sums is not None, "an analysis sums vectors"
    return task.sums.plan != NO_BLOB or (task.profile.method == "linear" and task.sums.has_site_effects)
