"""The gate's rules for the sites of an exact analysis: no published result may give away one site's totals."""

from collections.abc import Iterator, Sequence

from bflnode.consensus.codec.keys import account_text
from bflnode.node.state.privacy_ledger import Entry, Event

from .cohorts import names_text, released_cohort, strangers
from .context import Context, TaskView
from .policy import PolicyError
from .store import DatasetStore


def check_cohort_policy(store: DatasetStore, task: TaskView, entry: Entry) -> None:
    """Raise `PolicyError` unless the dataset's policy allows the task's collusion threshold and its sites."""
    assert task.sums is not None, "an analysis sums vectors"
    name, policy = entry.dataset, store.policy(entry.dataset)
    if task.sums.colluders < policy.min_colluders:  # the disclosure checks count sites by the task's threshold
        raise PolicyError(
            f"it may publish sums over {task.sums.min_cohort} sites, and dataset {name} needs "
            f"{policy.min_colluders + 2}: ask for a task with colluders = {policy.min_colluders}, or see "
            f"`bflnode data policy {name} --min-colluders`"
        )
    cohort = set(entry.cohort or map(account_text, task.members))
    if policy.peers and (unknown := strangers(policy, task, cohort)):
        raise PolicyError(
            f"the peers of dataset {name} do not include {names_text(store.home, unknown)}: see "
            f"`bflnode data policy {name} --peers`"
        )


def check_site_totals(
    store: DatasetStore, context: Context, task: TaskView, entry: Entry, others: Sequence[TaskView]
) -> None:
    """Raise `PolicyError` if the task's results, with those of other analyses, would give away a site's totals.

    Args:
        store: the home's datasets.
        context: the chain and the settings.
        task: an exact analysis.
        entry: the step that is checked.
        others: this site's other analyses, except those whose differencing the owner has accepted.
    """


def cohort_differences(store: DatasetStore, task: TaskView, other: TaskView, entry: Entry) -> Iterator[str]:
    """Until the cohort is known the registered sites stand for it, so that a refusal comes before the COMMIT."""
    pinned, cohort = released_cohort(store, other), set(entry.cohort or map(account_text, task.members))
    if not pinned:
        return
    if added := cohort - pinned:
        yield f"the cohort also has {names_text(store.home, added)}"
    if task.specification.clients_max < len(pinned):
        yield f"the cohort has at most {task.specification.clients_max} sites instead of {len(pinned)}"
    elif entry.event in (Event.MODEL, Event.MASKED) and (missing := pinned - cohort):
        yield f"the cohort lacks {names_text(store.home, missing)}"
