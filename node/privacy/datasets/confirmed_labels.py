"""The owner's confirmation that a dataset's labels are right, which overrules the label check.

It is a privacy ledger entry with the dataset's version, so it holds in every task, until the data changes.
"""

from bflnode.fl.data.samples import DatasetError
from bflnode.node.privacy.ledger import Event, LedgerEntry

from .store import DatasetStore


def last_confirmation(store: DatasetStore, name: str) -> LedgerEntry | None:
    """The latest confirmation of any version of a dataset, unless it was taken back."""
    events = (Event.LABELS_CONFIRMED, Event.LABELS_UNCONFIRMED)
    entries = [entry for entry in store.ledger.entries("") if entry.event in events and entry.dataset == name]
    return entries[-1] if entries and entries[-1].event is Event.LABELS_CONFIRMED else None


def are_labels_confirmed(store: DatasetStore, name: str, version: str) -> bool:
    """Whether the owner has confirmed the labels of this `recipe_version` of a dataset."""
    last = last_confirmation(store, name)
    return last is not None and last.version == version


def confirm_labels(store: DatasetStore, name: str, version: str) -> None:
    """Confirm the `recipe_version` that the owner has looked at; raises `DatasetError` if it has been replaced."""
    with store.ledger.locked():
        if store.recipe_version(name) != version:
            raise DatasetError(f"dataset {name} has changed meanwhile: check its labels again")
        if not are_labels_confirmed(store, name, version):
            store.ledger.append(LedgerEntry(event=Event.LABELS_CONFIRMED, dataset=name, version=version))


def undo_confirmation(store: DatasetStore, name: str) -> None:
    """Take back any confirmation of a dataset's labels."""
    with store.ledger.locked():
        if last_confirmation(store, name) is not None:
            store.ledger.append(LedgerEntry(event=Event.LABELS_UNCONFIRMED, dataset=name))
