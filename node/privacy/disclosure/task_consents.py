"""Consents that only the owner gives, by name and for one task: lifting a table's default privacy, and a task's code.

They are not among `RISKS`, and their refusal is no `RiskError`. So neither `--allow-differencing` nor a program that
accepts every risk gives them.
"""

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError

from .consent import needed_consents
from .risks import decisions, is_accepted, with_consents

NO_PRIVACY = "no-privacy"
CODE = "code"
TASK_CONSENTS = (NO_PRIVACY, CODE)


class TaskConsentError(PolicyError):
    """A refusal that ends with one of `TASK_CONSENTS`.

    Attributes:
        name: of the consent.
        text: its effect, which completes "I accept that".
    """

    def __init__(self, name: str, text: str, message: str) -> None:
        super().__init__(message)
        self.name, self.text = name, text


def can_lift_default(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> bool:
    """Whether `NO_PRIVACY` can allow an output without noise: never raw samples, and only under a table's default.

    An inherited `required` is stored in the policy like an explicit one.
    """
    if task.is_private or entry.event is Event.PROBE or store.policy(entry.dataset).privacy != "default":
        return False
    return summary(store.path(entry.dataset)).schema != NO_BLOB


def check_default_lifted(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> None:
    """Raise `TaskConsentError` unless the owner has lifted a table's default for this task and this data."""
    if is_accepted(store, task, entry, NO_PRIVACY):
        return
    name = entry.dataset
    earlier = next((one for one in decisions(store, task, entry) if one.is_exact or one.consents), entry)
    command = f"bflnode task approve {task.key[:12]}" + " --exact" * task.profile.needs_exact_consent
    command += " --allow-differencing" * earlier.allows_differencing
    named = (NO_PRIVACY, *needed_consents(store, task), *(one for one in earlier.consents if one != CODE))
    cause = "the task trains without noise"
    if NO_PRIVACY in earlier.consents:
        cause = "its data has changed since you lifted that for this task"
    raise TaskConsentError(
        NO_PRIVACY,
        f"this task trains without noise, so members may read rows of dataset {name} from its outputs. The dataset "
        "requires differential privacy by default, and that is lifted only for this task, until the data changes",
        f"dataset {name} requires differential privacy by default, and {cause}: ask for a task with an epsilon, or "
        f"run `{with_consents(command, dict.fromkeys(named))}`. `bflnode data policy {name} --privacy optional` gives "
        "up the guarantee for all tasks",
    )
