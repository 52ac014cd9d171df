"""The open findings about a dataset's present rows: the label check's warnings, and private findings of tasks.

A finding ends when the data changes, or when the owner confirms the labels. Only the owner may see one, and automatic
approval must not read them: other members see whether a node takes part.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.home import HomeError
from bflnode.node.privacy.datasets.confirmed_labels import are_labels_confirmed
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event, LedgerEntry, bound_dataset
from bflnode.node.support.formatting import short
from bflnode.storage.errors import StorageError

from .label_warnings import DATASET_PREFIX, active_warnings, remedy_text
from .record import Severity, SiteFinding, predicate, stored_findings
from .screening import LABELS, SUMS_COUNTS, SUMS_NOISE, SUMS_NORM

NODE_FAULTS = frozenset({SUMS_NORM, SUMS_NOISE, SUMS_COUNTS})
"""The kinds of private finding that no data can cause. Every other kind about the own site concerns its data."""


@dataclass(frozen=True, slots=True)
class OpenFinding:
    """One task's finding about a dataset.

    Attributes:
        text: a clause.
        forecast: the ending of `text` about later rounds of that task, if it has one.
    """

    kind: str
    task: Hash
    round: int
    text: str
    forecast: str = ""


def open_findings(store: DatasetStore, name: str) -> list[OpenFinding]:
    """The private findings of tasks and then the label warnings, each oldest first. Raises as `DatasetStore` does."""
    warnings = [
        OpenFinding(LABELS, task, one.round, one.text, one.forecast)
        for task, one in active_warnings(store)
        if one.dataset == name
    ]
    return [*_private_findings(store, name), *warnings]


def finding_warnings(store: DatasetStore, name: str) -> list[str]:
    """The warning for an approval, with the latest finding of each kind; none without an open finding."""
    latest = list({one.kind: one for one in open_findings(store, name)}.values()) if name else []
    if not latest:
        return []
    prefix = DATASET_PREFIX.format(name)
    texts = (
        f"In task {short(one.task.hex())}, {one.text.removeprefix(prefix).removesuffix(one.forecast)}" for one in latest
    )
    return [
        f"dataset {name} has an open finding. {'. '.join(texts)}. Wrong data spoils the result for all sites, and "
        f"spent privacy budget is not returned. First {remedy_text(name, latest[-1].task, store)}"
    ]


def is_closed(store: DatasetStore, task: Hash, finding: SiteFinding) -> bool:
    """Whether the owner has replaced or confirmed the rows that a task's private finding on this site concerns."""
    if finding.kind in NODE_FAULTS or not (name := bound_dataset(store.home, task.hex())):
        return False
    with suppress(DatasetError, HomeError, StorageError):  # `doctor` reports a damaged dataset
        return all((one.task, one.kind) != (task, finding.kind) for one in _private_findings(store, name))
    return False


def _private_findings(store: DatasetStore, name: str) -> Iterator[OpenFinding]:
    bound = (one.task for one in store.ledger.entries() if (one.event, one.dataset) == (Event.REGISTRATION, name))
    for key in dict.fromkeys(bound):
        task = Hash(bytes.fromhex(key))
        latest = {(one.site, one.kind): one for one in stored_findings(store.home, task)}
        for finding in latest.values():
            if finding.kind in NODE_FAULTS or finding.severity is not Severity.WARNING:
                continue
            own, version = account_text(store.home.load_account()), store.recipe_version(name)
            is_current = _version_in_round(store.ledger.entries(key), finding.round) == version
            if finding.site == own and is_current and not are_labels_confirmed(store, name, version):
                text = f"{finding.subject(own=own)} {predicate([finding])}"
                yield OpenFinding(finding.kind, task, finding.round, text)


def _version_in_round(entries: Sequence[LedgerEntry], number: int) -> str:
    """The dataset version behind a task's update in a round. The data can change while a task runs."""
    updates = [one for one in entries if one.event is Event.MODEL and one.round <= number]
    registrations = [one for one in entries if one.event is Event.REGISTRATION]
    return next((one.version for one in reversed((*registrations, *updates)) if one.version), "")
