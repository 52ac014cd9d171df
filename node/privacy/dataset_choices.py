"""The stored choices of datasets.

The ledger entry that binds a task has the reason and the other fitting datasets in its note: `REASON: NAME NAME`.
A choice that precedes the binding, as at publication, is the file `data/privacy/chosen/TASK` with two lines: the
dataset's name, and that note. It approves nothing.
"""

from contextlib import suppress
from pathlib import Path

from bflnode.node.api.dataset_choice import NAMED, REASONS, ChoiceFacts
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import sync_folder, write_durably
from bflnode.storage.errors import disk_errors

from .ledger import Event, PrivacyLedger

_BINDING_EVENTS = (Event.APPROVED, Event.REGISTRATION, Event.PROBE)
"""A validator that does not train has only probes."""


def ledger_note(facts: ChoiceFacts) -> str:
    """The note of a binding entry; empty if no other dataset fits."""
    return f"{facts['reason']}: {' '.join(facts['others'])}" if facts["others"] else ""


def recorded_choice(ledger: PrivacyLedger, task: str, dataset: str = "") -> ChoiceFacts | None:
    """How a task got a dataset, by default its present one; None if no other fitted, or before version 0.10."""
    entries = [one for one in ledger.entries(task) if one.event in _BINDING_EVENTS]
    if not dataset and entries and ledger.decision(task) is not Event.REJECTED:
        dataset = entries[-1].dataset
    choices = (_parse(dataset, one.note) for one in reversed(entries) if one.dataset == dataset)
    return next(filter(None, choices), None)


def save_advance_choice(home: Home, task: str, facts: ChoiceFacts) -> None:
    """Fix a task's dataset durably, before the node can register for the task."""
    path = _path(home, task)
    with disk_errors(path, "recording the task's dataset"):
        make_private_folder(path.parent)
        sync_folder(path.parent.parent)
        write_durably(path, f"{facts['dataset']}\n{ledger_note(facts)}\n".encode(), mode=KEY_MODE)


def advance_choice(home: Home, task: str) -> ChoiceFacts | None:
    """The choice of `save_advance_choice`. A damaged file names no existing dataset, so no other takes its place."""
    path = _path(home, task)
    with disk_errors(path, "reading the task's dataset"), suppress(FileNotFoundError):
        dataset, _, note = path.read_text("ascii", "replace").partition("\n")
        return _parse(dataset, note) or {"dataset": dataset, "reason": NAMED, "others": []}
    return None


def _parse(dataset: str, note: str) -> ChoiceFacts | None:
    reason, _, others = note.partition(": ")
    if reason not in REASONS or not others.split():
        return None
    return {"dataset": dataset, "reason": reason, "others": others.split()}


def _path(home: Home, task: str) -> Path:
    return home.privacy_ledger.parent / "chosen" / task
