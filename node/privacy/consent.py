"""The owner's consent to exact sums: blanket consent in a dataset's policy, and consent per task in the ledger."""

from bflnode.node.state.privacy_ledger import Entry, Event

from .context import TaskView
from .policy import PolicyError
from .store import DatasetStore


def check_consent(store: DatasetStore, task: TaskView, entry: Entry) -> None:
    """Raise `PolicyError` unless the owner has consented to exact sums, for this task or for all."""
    name, policy = entry.dataset, store.policy(entry.dataset)
    if not policy.exact and (policy.privacy == "required" or latest_approval(store, task, entry) is None):
        remedy = f"bflnode data policy {name} --exact" if policy.privacy == "required" else approve_command(task)
        raise PolicyError(f"exact sums are not differentially private, and need your consent: run `{remedy}`")


def approve_command(task: TaskView) -> str:
    """The command that consents to the exact sums of a task."""
    return f"bflnode task approve {task.key[:12]} --exact"


def latest_approval(store: DatasetStore, task: TaskView, entry: Entry) -> Entry | None:
    """The owner's latest consent to this task for this dataset, unless a rejection followed it."""
    for known in (entry, *reversed(store.ledger.entries(task.key))):
        if known.event is Event.REJECTED:
            break
        if known.is_exact and known.dataset == entry.dataset:
            return known
    return None


def is_overridden(store: DatasetStore, task: TaskView, other: TaskView, entry: Entry) -> bool:
    """Whether the owner has accepted the differencing of two analyses, in the approval of either."""
    approval = latest_approval(store, task, entry)
    if approval is not None and approval.version == entry.version and other.key in approval.overrides:
        return True
    return task.takes_part and any(task.key in one.overrides for one in store.ledger.entries(other.key))
