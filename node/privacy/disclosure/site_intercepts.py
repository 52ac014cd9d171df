"""The gate's rule for linear models and imputation models with an intercept per site.

Such a model sums squares around each site's own means. Subtracted from pooled squares of the same column, they leave
the sum over sites of total² / rows. A member who removes its own term and those of the colluders can solve that for the
rows and the mean of each of two remaining sites. Cox models are compared only with imputation models.
"""

from collections.abc import Iterator, Sequence

from bflnode.fl.tables.schemas.columns import comparable
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError

from .cohorts import released_cohort
from .requests import RequestedAnalysis, request_of
from .risks import SITE_MEANS, is_accepted, risk_error

_FIX = 'ask for site_effects = "none" in the linear model'


def check_site_intercepts(store: DatasetStore, task: TaskView, entry: LedgerEntry, others: Sequence[TaskView]) -> None:
    """Raise `PolicyError` if too few sites would release both kinds of squares, within a plan or across tasks."""
    assert task.sums is not None, "an analysis sums vectors"
    needed = task.sums.min_cohort + 1
    is_known = entry.event in (Event.MODEL, Event.MASKED)
    most = len(entry.cohort or task.members) if is_known else task.specification.clients_max
    for other, text, fix in _pairs(store, task, others):
        sites = most if other is task else min(most, len(released_cohort(store, other)))
        if sites >= needed:
            continue
        finding = f"{text}. With fewer than {needed} sites, their difference gives each site's row count and mean"
        if other is task:
            raise PolicyError(f"{finding}: {fix}, or for at least {needed} sites")
        if not is_accepted(store, task, entry, SITE_MEANS, other):
            finding += f": {fix} if it has not run yet"
            raise risk_error(store, task, entry, SITE_MEANS, finding)


def has_intercept_pair(store: DatasetStore, task: TaskView, others: Sequence[TaskView]) -> bool:
    """Whether the rule refuses the task because of another one, should too few sites take part."""
    return any(other is not task for other, *_ in _pairs(store, task, others))


def site_intercept_warnings(store: DatasetStore, task: TaskView, others: Sequence[TaskView]) -> list[str]:
    """One warning for each task, this one included, with which the rule applies at any number of sites."""
    found = [(text, fix) for _, text, fix in _pairs(store, task, others)]
    imputed = next(filter(_imputes_within_sites, request_of(store, task).analyses), None)
    if imputed and not found:
        text = f"the imputations of {imputed.task.name} sum squares within sites, and pool any counts of categories"
        found.append((text, _fix(imputed)))
    return [
        f"{text}. Their difference shows how the sites' means differ, and with few sites each site's own mean. "
        f"To avoid that, {fix}"
        for text, fix in found
    ]


def _pairs(store: DatasetStore, task: TaskView, others: Sequence[TaskView]) -> Iterator[tuple[TaskView, str, str]]:
    """The task itself and the released analyses that complete such a pair, each with a description and a remedy."""
    own = request_of(store, task).analyses
    if pair := _common_column(own, own):
        model, column = pair
        yield task, f"the plan has both {_label(model)} and pooled sums of {column}", _fix(model)
    for other in others:
        if not released_cohort(store, other):
            continue  # it is checked against this task before its own release
        label = f"the analysis {other.specification.name!r} ({other.key[:12]})"
        try:
            theirs = request_of(store, other).analyses
        except PolicyError:
            centred = next(filter(_is_centred, own), None)
            may_be_imputed = other.has_plan
            is_pooled = any(_is_pooled(one) or (may_be_imputed and _is_pooled_cox(one)) for one in own)
            if centred or (is_pooled and _may_be_centred(other)):
                fix = _fix(centred) if centred else _FIX
                yield other, f"the files of {label} are missing, so it may have used the same columns", fix
            continue
        if pair := _common_column(own, theirs):
            model, column = pair
            yield other, f"it has {_label(model)}, and {label} has pooled sums of {column}", _fix(model)
        elif pair := _common_column(theirs, own):
            model, column = pair
            yield other, f"it has pooled sums of {column}, and {label} has {_label(model)}", _fix(model)


def _common_column(
    centred: Sequence[RequestedAnalysis], pooled: Sequence[RequestedAnalysis]
) -> tuple[RequestedAnalysis, str] | None:
    """The first model that centres a column whose squares are also pooled, and that column."""
    names = {comparable(name) for one in pooled if _is_pooled(one) for name in one.summed_columns}
    with_cox = names | {comparable(name) for one in pooled if _is_pooled_cox(one) for name in one.columns}
    for model in filter(_is_centred, centred):
        for name in _centred_columns(model):
            if comparable(name) in (with_cox if _imputes_within_sites(model) else names):
                return model, name
    return None


def _centred_columns(model: RequestedAnalysis) -> tuple[str, ...]:
    """A model counts its events itself, so another analysis of a binary outcome adds nothing."""
    planned = model.task.planned
    return model.columns if planned is not None and planned.event else model.summed_columns


def _label(model: RequestedAnalysis) -> str:
    return f"{'an imputation' if _imputes_within_sites(model) else 'a linear'} model with site intercepts"


def _fix(model: RequestedAnalysis) -> str:
    if not _imputes_within_sites(model):
        return _FIX
    needs_site_effects = model.task.analysis.follow_up == "required"
    setting = "imputations = 0" if needs_site_effects else 'site_effects = "none"'
    return f"ask for {setting} in the analysis {model.task.name}"


def _is_centred(analysis: RequestedAnalysis) -> bool:
    return (analysis.task.method == "linear" and analysis.task.has_site_effects) or _imputes_within_sites(analysis)


def _imputes_within_sites(analysis: RequestedAnalysis) -> bool:
    task = analysis.task
    return task.planned is not None and task.planned.imputations > 0 and task.has_site_effects


def _is_pooled(analysis: RequestedAnalysis) -> bool:
    """From version 2 on, the leverage checks of the other regressions sum raw cross-products."""
    task, kind = analysis.task, analysis.task.analysis
    if _is_centred(analysis) or kind.evaluates_model or kind.follow_up == "required":
        return False
    return not (kind.is_regression and task.has_site_effects and task.version == 1)


def _is_pooled_cox(analysis: RequestedAnalysis) -> bool:
    """Its leverage checks pool the products of the complete rows, which an imputation model may centre."""
    task = analysis.task
    return task.analysis.follow_up == "required" and task.version > 1 and not _is_centred(analysis)


def _may_be_centred(task: TaskView) -> bool:
    assert task.sums is not None, "an analysis sums vectors"
    return task.has_plan or (task.profile.method == "linear" and task.sums.has_site_effects)
