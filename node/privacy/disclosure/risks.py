"""The named risks that depend on a site's rows or history, and which of them an owner has accepted for a task.

A check that an owner may override raises `RiskError`. An approval finds its list of risks by running the gate, so the
list and the checks cannot disagree. `consent` has the risks that follow from a task's definition alone.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from types import MappingProxyType

from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError

CHANGED_DATA = "changed-data"
REPEATED_QUERY = "repeated-query"
SITE_TOTALS = "site-totals"
OTHER_SITES = "other-sites"
SITE_MEANS = "site-means"
OVERLAPPING_GROUPS = "overlapping-groups"
SMALL_FILTER = "small-filter"
EMPTY_CELLS = "empty-cells"

RISKS: Mapping[str, str] = MappingProxyType(
    {
        CHANGED_DATA: "members can subtract an earlier result, and learn the values of the people who have been "
        "withdrawn, added or corrected since",
        REPEATED_QUERY: "members can compare this result with a similar earlier one, and learn one person's outcome",
        SITE_TOTALS: "members can subtract a result without this site, and learn this site's totals",
        OTHER_SITES: "members can learn the totals or update of a site that stays out or joins, without its consent",
        SITE_MEANS: "members can combine this result with an earlier one, and learn each site's size and means",
        OVERLAPPING_GROUPS: "the node does not stop an analysis whose groups differ from others in only a few people, "
        "whose values members can then learn",
        SMALL_FILTER: "the task runs although a filter keeps or excludes only a few of this site's people, who can be "
        "exposed unless other sites have such people too",
        EMPTY_CELLS: "members can subtract two sums, and learn the values of the few people whom missing values set "
        "apart, unless other sites have such people too",
    }
)
"""Each text completes "I accept that"."""

DIFFERENCING_RISKS = frozenset(RISKS) - {SMALL_FILTER}
"""The risks that `task approve --allow-differencing` accepts at once."""

PAIR_RISKS = DIFFERENCING_RISKS - {EMPTY_CELLS}
"""The risks that an approval accepts only for the tasks so far, which it lists in `LedgerEntry.overrides`."""

METRICS_CONSENTS = ("site-metrics", "pooled-metrics")
"""The consents that `task approve --share-metrics` stands for."""


class RiskError(PolicyError):
    """A refusal that ends if the owner accepts one risk.

    Attributes:
        risk: a key of `RISKS`.
        finding: the cause and any safer alternative, without the command that accepts the risk.
    """

    def __init__(self, risk: str, finding: str, command: str) -> None:
        super().__init__(f"{finding}. To accept that risk, run `{command}`")
        self.risk, self.finding = risk, finding


def risk_error(store: DatasetStore, task: TaskView, entry: LedgerEntry, risk: str, finding: str) -> RiskError:
    """The refusal for a risk. A new approval replaces the last, so the advised command repeats its consents."""
    approval = _approval(store, task, entry) or entry
    command = f"bflnode task approve {task.key[:12]}" + " --exact" * task.profile.needs_exact_consent
    command += " --allow-differencing" * approval.allows_differencing
    return RiskError(risk, finding, with_consents(command, dict.fromkeys((*approval.consents, risk))))


def with_consents(command: str, names: Iterable[str]) -> str:
    """A `task approve` command with the options that give these consents."""
    return " ".join((command, *("--share-metrics" if one in METRICS_CONSENTS else f"--allow {one}" for one in names)))


def accepted_risks(approval: LedgerEntry) -> frozenset[str]:
    """The risks that a ledger entry accepts. Version 0.3.0 recorded the override only by the tasks that it covered."""
    named = frozenset(approval.consents)
    has_all = approval.allows_differencing or (approval.overrides and not named & DIFFERENCING_RISKS)
    return named | DIFFERENCING_RISKS if has_all else named


def is_accepted(
    store: DatasetStore, task: TaskView, entry: LedgerEntry, risk: str, other: TaskView | None = None
) -> bool:
    """Whether the owner has accepted a risk for this data. For a pair of tasks, the approval of either counts."""
    approval = _approval(store, task, entry)
    is_named = approval is not None and approval.has_data_of(entry) and risk in accepted_risks(approval)
    if other is None:
        return is_named
    if is_named and approval is not None and other.key in approval.overrides:
        return True
    theirs = store.ledger.entries(other.key) if task.takes_part else ()
    return any(task.key in one.overrides and risk in accepted_risks(one) for one in theirs)


def is_already_approved(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> bool:
    """Whether an entry follows a recorded approval or registration of the same data, and is no new approval itself.

    A check that asks this applies once. So a decision stays valid that was made before the check existed.
    """
    recorded = islice(decisions(store, task, entry), 1, None)
    is_decided = (one.is_exact or one.event is Event.REGISTRATION for one in recorded if one.has_data_of(entry))
    return not entry.is_exact and any(is_decided)


def decisions(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> Iterator[LedgerEntry]:
    """An entry, then the task's entries for the same dataset since its last rejection, newest first."""
    for known in (entry, *reversed(store.ledger.entries(task.key))):
        if known.event is Event.REJECTED:
            return
        if known.dataset == entry.dataset:
            yield known


def _approval(store: DatasetStore, task: TaskView, entry: LedgerEntry) -> LedgerEntry | None:
    return next((known for known in decisions(store, task, entry) if known.is_exact or known.consents), None)
