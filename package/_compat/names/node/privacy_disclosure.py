"""Released checks from before the gate had a list per class of output, and a name for each risk."""

from bflnode.node.privacy.context import Context, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.cohort_rules import check_cohort_policy, check_empty_columns, check_site_totals
from bflnode.node.privacy.disclosure.consent import check_consent
from bflnode.node.privacy.disclosure.exact import check_history, other_analyses
from bflnode.node.privacy.disclosure.risks import DIFFERENCING_RISKS, is_accepted
from bflnode.node.state.privacy_ledger import Entry


def check_analysis(store: DatasetStore, context: Context, task: TaskView, entry: Entry) -> None:
    """Raise `PolicyError` unless a dataset may take this step of an exact analysis."""
    check_consent(store, task, entry)
    check_cohort_policy(store, task, entry)
    check_empty_columns(store, task, entry)
    check_history(store, context, task, entry)
    check_site_totals(store, context, task, entry, list(other_analyses(store, context, task, entry.budget)))


def is_overridden(store: DatasetStore, task: TaskView, other: TaskView, entry: Entry) -> bool:
    """Whether the owner has accepted every differencing risk of two analyses, in the approval of either."""
    return all(is_accepted(store, task, entry, risk, other) for risk in DIFFERENCING_RISKS)
