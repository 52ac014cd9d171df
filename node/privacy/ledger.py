"""The privacy ledger: an append-only log of the owner's decisions and of every release derived from a dataset.

Each line is `CRC32 JSON`. The node and commands append under a file lock and sync before they act on an entry, so an
unfinished last line can be ignored. The ledger is never pruned. `accounting.budget` sums its costs.
"""

import os
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import lru_cache
from pathlib import Path
from threading import Lock, RLock
from typing import Protocol, TypeVar, cast
from weakref import WeakValueDictionary

from pydantic import TypeAdapter, ValidationError

from bflnode.node.config.home import Home, HomeError
from bflnode.node.support.clock import now_ms
from bflnode.node.support.private_files import exclusive_lock, make_private_folder
from bflnode.storage.durable import is_present, sync_folder
from bflnode.storage.errors import disk_errors

from .actors import current_actor


class Event(StrEnum):
    """The kinds of ledger entries."""

    ADDED = "added"
    REMOVED = "removed"
    POLICY = "policy"
    MODE = "mode"
    """The owner chose manual or automatic approval."""
    APPROVED = "approved"
    REJECTED = "rejected"
    IMPORTED = "imported"
    """The history from before the home had a ledger has been copied into it."""
    COUNT = "count"
    REGISTRATION = "registration"
    MODEL = "model"
    PROBE = "probe"
    RECOVERED = "recovered"
    """A charge for a model that the chain knows and the ledger had lost."""
    MASKED = "masked"
    """A masked update was released. Its round was charged before, with a `MODEL` entry that names no blob."""
    METRIC = "metric"
    """A report of a global model's test metric. With noise, the charge of the round before has paid for it."""
    LABEL_CHECK = "label_check"
    """A report of the label check. The note has its value; 0 for a pass that the chain shows by no report."""
    ROW_SETS = "row_sets"
    """A step of the leverage rule of an exact analysis; see `privacy.disclosure.differencing`."""
    PUBLISHED = "published"
    """A model or samples of this site were among the files of a task that it published or founded. The note has their
    kind. This is not among `RELEASES`, which are a participant's."""
    SIGNED = "signed"
    """The owner signed the decision of the members that the note names."""
    UPLOADED = "uploaded"
    """The owner added a file of that decision to the pending ones."""
    SUBMITTED = "submitted"
    """The owner sent that decision to the chain, to apply it."""
    DISCARDED = "discarded"
    """The owner removed that decision from the pending ones."""
    LABELS_CONFIRMED = "labels_confirmed"
    """The owner stated that the labels of this version of a dataset are right."""
    LABELS_UNCONFIRMED = "labels_unconfirmed"
    """The owner took that back."""


WITHDRAWAL_NOTE = "withdrawal"
"""The note of an `ADDED` entry that stores a dataset again without the people who have withdrawn."""

RELEASES = frozenset(
    {Event.COUNT, Event.REGISTRATION, Event.MODEL, Event.PROBE, Event.MASKED, Event.METRIC, Event.LABEL_CHECK}
)
"""Events with which something derived from a dataset leaves the node."""

ACTIONS = frozenset(
    {Event.ADDED, Event.REMOVED, Event.POLICY, Event.MODE, Event.APPROVED, Event.REJECTED}
    | {Event.PUBLISHED, Event.SIGNED, Event.UPLOADED, Event.SUBMITTED, Event.DISCARDED}
    | {Event.LABELS_CONFIRMED, Event.LABELS_UNCONFIRMED}
)
"""Events that a person causes, and that are recorded with an actor."""

PIN = "pin"
"""The key in `LedgerEntry.footprint` of the id of a pin; see `privacy.disclosure.pin_files`."""


class Approval(StrEnum):
    """How a task came to use a dataset."""

    MANUAL = "manual"
    AUTOMATIC = "automatic"
    UNKNOWN = "unknown"
    """The registration is on the chain, but predates the ledger."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerEntry:
    """One entry of the privacy ledger: an owner's decision, or a release derived from a dataset.

    Attributes:
        task: hexadecimal task id; empty for events without a task.
        dataset: dataset name; empty where an earlier version did not record it.
        budget: name of the privacy budget that is charged; empty for the home's.
        version: SHA-256 of the dataset's file.
        encoding: hash of the dataset's schema and class names.
        rows: exact number of training rows.
        unit: column that identifies a person; empty if the privacy unit is the row.
        cost: privacy loss as mu² of Gaussian differential privacy; None for a release without noise.
        reserved: mu² set aside for the task.
        count: the published number of training units.
        commitment: a registration's data commitment, hexadecimal.
        round: learning round of a model or probe.
        blob: hexadecimal id of a model or probe.
        base: hexadecimal id of the model that training started from.
        cohort: the accounts with whose updates a masked update is summed.
        shared_cost: the further mu² of a masked update if the noise of all other sites is known.
        is_exact: an approval that consents to an exact analysis.
        consents: the names of the further consents that an approval gives.
        overrides: ids of the analyses whose differencing with this one the owner has accepted.
        allows_differencing: an approval that accepts differencing, also within the task.
        footprint: digests of the rows and values that an analysis uses, the id of its pin, or a step of `ROW_SETS`.
        analysed_rows: exact number of rows that an analysis uses, in its registration; otherwise 0.
        view: digest of the task's view of a registered table, if the task pins its data.
        actor: the user who acted; empty for the node's own releases, and in entries of earlier versions.
    """

    event: Event
    time_ms: int = field(default_factory=now_ms)
    task: str = ""
    dataset: str = ""
    budget: str = ""
    version: str = ""
    encoding: str = ""
    rows: int = 0
    unit: str = ""
    approval: Approval | None = None
    cost: float | None = 0.0
    reserved: float = 0.0
    count: int = 0
    commitment: str = ""
    round: int = 0
    blob: str = ""
    base: str = ""
    note: str = ""
    cohort: tuple[str, ...] = ()
    shared_cost: float = 0.0
    is_exact: bool = False
    overrides: tuple[str, ...] = ()
    footprint: tuple[tuple[str, str], ...] = ()
    analysed_rows: int = 0
    consents: tuple[str, ...] = ()
    allows_differencing: bool = False
    view: str = ""
    actor: str = field(default="", compare=False)

    def has_data_of(self, other: "LedgerEntry") -> bool:
        """Whether two entries of a task are about the same data. Columns that it does not read may differ."""
        return self.version == other.version or (bool(self.view) and self.view == other.view)


_ENTRY = TypeAdapter(LedgerEntry)


class Tally(Protocol):
    """A running result over all entries of a ledger."""

    def add(self, entry: LedgerEntry) -> None:
        """Take the next entry."""


TallyType = TypeVar("TallyType", bound=Tally)


class _ParsedFile:
    """The entries of a ledger file in memory. Callers hold `lock`.

    Attributes:
        entries: only grows. If the file is replaced, a new list takes its place.
        offset: the end of the last complete line.
    """

    def __init__(self) -> None:
        self.lock = Lock()
        self.entries: list[LedgerEntry] = []
        self.by_task: dict[str, list[LedgerEntry]] = defaultdict(list)
        self.offset = 0
        self._last_line = b""
        self._status = (0, 0, 0)

    def add(self, entries: Iterable[LedgerEntry]) -> None:
        for entry in entries:
            self.entries.append(entry)
            self.by_task[entry.task].append(entry)

    def copy(self) -> "_ParsedFile":
        other = _ParsedFile()
        other.add(self.entries)
        other.offset, other._last_line, other._status = self.offset, self._last_line, self._status
        return other

    def read_new(self, path: Path) -> None:
        """Parse the lines that any process has appended since the last call."""
        found = path.stat() if is_present(path) else None
        status = (found.st_ino, found.st_size, found.st_mtime_ns) if found else (0, 0, 0)
        if status != self._status and not self._has_only_grown(path, status):
            self.entries, self.by_task, self.offset = [], defaultdict(list), 0
        self._status = status
        if status[1] == self.offset:
            return
        with path.open("rb") as file:
            file.seek(self.offset)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self.add([self._parse(path, line[:-1])])
                self.offset, self._last_line = self.offset + len(line), line

    def _has_only_grown(self, path: Path, status: tuple[int, int, int]) -> bool:
        """The inode does not suffice: `cp` overwrites in place, and a new file can get a deleted one's number."""
        (inode, size, _), (known_inode, known_size, _) = status, self._status
        if not self.offset:
            return inode == known_inode or not known_inode
        if inode != known_inode or size == known_size:
            return False
        with path.open("rb") as file:
            file.seek(self.offset - len(self._last_line))
            return file.read(len(self._last_line)) == self._last_line

    def _parse(self, path: Path, line: bytes) -> LedgerEntry:
        checksum, _, text = line.partition(b" ")
        try:
            if checksum == b"%08x" % zlib.crc32(text):
                return _ENTRY.validate_json(text)
        except ValidationError:
            pass
        raise HomeError(
            f"line {len(self.entries) + 1} of the privacy ledger {path} is damaged, so no dataset is used: "
            "restore the file from a backup, or move it away to have the budget recovered from the chain"
        )


_parsed_files: WeakValueDictionary[Path, _ParsedFile] = WeakValueDictionary()
"""By absolute path. A process holds each file's entries once, for as long as it has a `PrivacyLedger` of that file."""

_opening = Lock()


class PrivacyLedger:
    """A home's privacy ledger, shared by threads and processes. Instances for one file share its entries in memory.

    Methods raise `HomeError` if it is damaged, and `StorageError` if the disk fails.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        with _opening:
            self._file = _parsed_files.setdefault(path.absolute(), _ParsedFile())
        self._has_own_copy = False
        self._tallying = RLock()
        self._tallies: dict[object, tuple[list[LedgerEntry], int, Tally]] = {}

    def entries(self, task: str | None = None) -> tuple[LedgerEntry, ...]:
        """All entries, or those of one task, oldest first."""
        with self._reading() as file:
            return tuple(file.entries if task is None else file.by_task.get(task, ()))

    @contextmanager
    def tally(self, kind: Callable[[], TallyType]) -> Iterator[TallyType]:
        """This ledger's one tally of a kind, up to date, for the caller alone. It restarts if the file was replaced."""
        with self._tallying:
            with self._reading() as file:
                entries, end = file.entries, len(file.entries)
            known = self._tallies.get(kind)
            _, start, tally = known if known is not None and known[0] is entries else (entries, 0, kind())
            for entry in entries[start:end]:
                tally.add(entry)
            self._tallies[kind] = entries, end, tally
            yield cast(TallyType, tally)

    def binding(self, task: str) -> LedgerEntry | None:
        """The latest approval or registration of a task, which names its dataset; None after a rejection."""
        last = self._last(task, Event.APPROVED, Event.REGISTRATION, Event.REJECTED)
        return None if last is None or last.event is Event.REJECTED else last

    def decision(self, task: str) -> Event | None:
        """`APPROVED` or `REJECTED`; None if the owner has not decided, or has since registered by command."""
        last = self._last(task, Event.APPROVED, Event.REJECTED)
        return None if last is None or (last.event is Event.REJECTED and self.binding(task)) else last.event

    def locked(self) -> AbstractContextManager[None]:
        """Exclude other writers between a check and the entry that depends on it. Not reentrant."""
        with disk_errors(self.path, "locking the privacy ledger"):
            if not self.path.parent.is_dir():
                self.path.parent.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                make_private_folder(self.path.parent)
                sync_folder(self.path.parent.parent)
            return exclusive_lock(os.open(self.path.with_suffix(".lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))

    def append(self, *entries: LedgerEntry) -> None:
        """Add entries durably; the caller holds `locked`."""
        named = (replace(one, actor=current_actor()) if one.event in ACTIONS else one for one in entries)
        texts = [_ENTRY.dump_json(entry) for entry in named]
        with disk_errors(self.path, "writing the privacy ledger"):
            with self._reading() as parsed:
                end = parsed.offset
            with os.fdopen(os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:
                file.truncate(end)  # drops a line that a crash left unfinished
                file.seek(end)
                file.write(b"".join(b"%08x %s\n" % (zlib.crc32(text), text) for text in texts))
                file.flush()
                os.fsync(file.fileno())
            if not end:
                sync_folder(self.path.parent)

    def assume(self, entries: Sequence[LedgerEntry]) -> None:
        """Count entries in this instance only, for commands that must not write to the home."""
        with self._reading() as file:
            own = file if self._has_own_copy else file.copy()
            own.add(entries)
            self._file, self._has_own_copy = own, True

    def _last(self, task: str, *events: Event) -> LedgerEntry | None:
        return next((entry for entry in reversed(self.entries(task)) if entry.event in events), None)

    @contextmanager
    def _reading(self) -> Iterator[_ParsedFile]:
        file = self._file
        with file.lock:
            with disk_errors(self.path, "reading the privacy ledger"):
                file.read_new(self.path)
            yield file


class _Approvals:
    """The tasks whose latest decision is the owner's approval."""

    def __init__(self) -> None:
        self.tasks: set[str] = set()

    def add(self, entry: LedgerEntry) -> None:
        if entry.event is Event.REJECTED:
            self.tasks.discard(entry.task)
        elif entry.approval is Approval.MANUAL:
            self.tasks.add(entry.task)


@lru_cache(maxsize=1)
def _shared_ledger(path: Path) -> PrivacyLedger:
    """A node asks for its approvals again and again, and parses only the new lines."""
    return PrivacyLedger(path)


def approved_tasks(home: Home) -> frozenset[str]:
    """Hexadecimal ids of the tasks that the owner has approved or registered for by command."""
    with _shared_ledger(home.privacy_ledger.absolute()).tally(_Approvals) as approvals:
        return frozenset(approvals.tasks)


def bound_dataset(home: Home, task: str) -> str:
    """The name of the dataset that a task is bound to; empty if there is none."""
    binding = PrivacyLedger(home.privacy_ledger).binding(task)
    return "" if binding is None else binding.dataset
