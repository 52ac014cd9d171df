"""The losses of a home's policy file, withdrawal list and privacy ledger, for `health` and `doctor`."""

from bflnode.node.privacy.checks import policy_obstacle
from bflnode.node.privacy.datasets.rebuilt_home import load_origin
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_checks import lost_list_text
from bflnode.node.privacy.ledger import Approval, Event


def release_holds(store: DatasetStore) -> list[str]:
    """The faults of the policy file and the withdrawal list that stop releases. Raises as `DatasetStore` does."""
    texts = (*(policy_obstacle(store, name) for name in store.names()), lost_list_text(store))
    return list(dict.fromkeys(filter(None, texts)))


def has_lost_entries(store: DatasetStore) -> bool:
    """Whether the ledger was deleted, truncated or replaced by an older one. Raises as `DatasetStore` does.

    A rebuilt home has its own notes. The entries that a migration has copied from the chain have no commitment.
    """
    origin, entries = load_origin(store.home), store.ledger.entries()
    if origin is not None and origin.is_rebuilt:
        return False
    if any(one.event is Event.RECOVERED or (one.approval is Approval.UNKNOWN and one.commitment) for one in entries):
        return True
    imported = {name for name in store.names() if store.policy(name).unit}
    return bool(imported - {one.dataset for one in entries})
