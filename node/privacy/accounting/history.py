"""Migration from formats 1 to 3: copies the use of datasets from the journal and the chain into the privacy ledger."""

from collections.abc import Iterator

from bflnode.node.config.dataset_names import FIRST
from bflnode.node.journal import Journal
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.used_data import has_always_had_ledger
from bflnode.node.privacy.guarantee import has_fixed_delta
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry

IMPORT_NOTE = "imported from an earlier version"


def import_history(store: DatasetStore, context: GateContext, journal: Journal, *, is_durable: bool = True) -> None:
    """Import once; without `is_durable` only into this process. Raises as `PrivacyLedger` does."""
    if _is_imported(store):
        return
    if not is_durable:
        store.ledger.assume([*_history(store, context, journal)])
        return
    with store.ledger.locked():
        if not _is_imported(store):
            store.ledger.append(*_history(store, context, journal))


def _is_imported(store: DatasetStore) -> bool:
    return any(entry.event is Event.IMPORTED for entry in store.ledger.entries(""))


def _history(store: DatasetStore, context: GateContext, journal: Journal) -> Iterator[LedgerEntry]:
    """Earlier versions had one budget, and did not record the dataset or the time of a release."""
    dataset = FIRST if store.has_only_had_first else ""
    later, is_new_home = set(), has_always_had_ledger(store.home)
    for task in context.tasks:
        if task.participant is None:
            continue
        if is_new_home or has_fixed_delta(task.terms) or store.recognise(task.id, task.participant.data_commitment):
            later.add(task.key)  # the ledger was lost: `budget` recovers such a task from the chain
        elif not store.ledger.entries(task.key):
            yield LedgerEntry(
                event=Event.REGISTRATION,
                time_ms=0,
                task=task.key,
                dataset=dataset,
                approval=Approval.UNKNOWN,
                count=task.participant.samples,
                cost=0.0 if task.is_private else None,
                reserved=task.cost(task.participant.samples).models if task.is_private else 0.0,
                note=IMPORT_NOTE,
            )
    seen = {(entry.task, entry.round, entry.blob) for entry in store.ledger.entries()}
    for trained in journal.entries():
        if trained.model and trained.task not in later and (trained.task, trained.number, trained.model) not in seen:
            seen.add((trained.task, trained.number, trained.model))
            yield LedgerEntry(
                event=Event.MODEL,
                time_ms=0,
                task=trained.task,
                dataset=dataset,
                round=trained.number,
                blob=trained.model,
                cost=trained.exposure,
                note=IMPORT_NOTE,
            )
    yield LedgerEntry(event=Event.IMPORTED)
