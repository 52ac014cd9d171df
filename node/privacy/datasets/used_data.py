"""Which data a task used, compared with the dataset today: the same, changed or unknown.

The ledger of a restored or rebuilt home lacks tasks that the chain shows this member in. A missing entry therefore
never means that nothing happened. With the data key, the registration's commitment still names the dataset and shows
whether it is unchanged. Without it the data is unknown, and callers treat that as a change of every dataset.

Functions raise as `DatasetStore` does.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from enum import StrEnum
from functools import cached_property

from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.home import Home
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.ledger import Event, LedgerEntry, PrivacyLedger
from bflnode.storage.durable import is_regular_file, matching_paths

from .rebuilt_home import load_origin
from .store import DatasetStore
from .withdrawal_list import load_withdrawals


class DataStatus(StrEnum):
    """How the data that a task registered compares with its dataset today."""

    SAME = "same"
    CHANGED = "changed"
    UNKNOWN = "unknown"
    """The chain has the registration, and this home cannot tell for which data."""


class UsedData:
    """This home's knowledge of one task's data. Each answer is computed on first use.

    Args:
        store: the home's datasets.
        task: the task's id.
        commitment: of this member's registration on the chain, under any of its keys; None if there is none.
    """

    def __init__(self, store: DatasetStore, task: Hash, commitment: Hash | None) -> None:
        self._store, self._task, self._commitment = store, task, commitment
        self._entries = store.ledger.entries(task.hex())

    @cached_property
    def dataset(self) -> str:
        """The name of the registered dataset, from the ledger or else the commitment; empty if it is not known."""
        registrations = [one for one in self._entries if one.event is Event.REGISTRATION]
        if registrations and registrations[-1].dataset:
            is_guess = _is_imported(registrations[-1]) and has_always_had_ledger(self._store.home)
            return "" if is_guess else registrations[-1].dataset
        return self._recognised_name

    def may_be(self, name: str) -> bool:
        """Whether the task has or may have used the dataset of this name."""
        return self.dataset == name or (not self.dataset and self._commitment is not None)

    @cached_property
    def status(self) -> DataStatus:
        """Compares whole files, so a change of columns that the task does not read counts too."""
        current = self._current_version
        if self._commitment is None:
            is_same = all(one.version == current for one in self._entries if one.event is Event.REGISTRATION)
            return DataStatus.SAME if is_same else DataStatus.CHANGED
        if current and self._store.commits_to(self._task, self._commitment, current):
            return DataStatus.SAME
        return DataStatus.CHANGED if self.is_recorded or self._recognised_name else DataStatus.UNKNOWN

    @cached_property
    def is_recorded(self) -> bool:
        """Whether the ledger has the dataset version of the chain's registration, under today's data key."""
        if (commitment := self._commitment) is None:
            return True
        versions = (one.version for one in self._entries if one.version and one.commitment == commitment.hex())
        return any(self._store.commits_to(self._task, commitment, version) for version in versions)

    @cached_property
    def is_from_lost_home(self) -> bool:
        """Whether the data is unknown because another home or data key registered it, and not an old version."""
        if self.is_recorded or self.status is not DataStatus.UNKNOWN:
            return False
        return not predates_ledger(self._store.home, self._store.ledger, self._task.hex())

    @cached_property
    def has_withdrawn_people(self) -> bool:
        """Whether the ledger shows that the data held somebody who has withdrawn since."""
        listed = load_withdrawals(self._store.home)
        return any(one.version and listed.forbids(one.version) for one in self._entries)

    @property
    def may_have_withdrawn_people(self) -> bool:
        """As `has_withdrawn_people`. Unrecorded data that is not today's may have held anybody on the list."""
        if not load_withdrawals(self._store.home).people:
            return False
        return self.has_withdrawn_people or not (self.is_recorded or self.status is DataStatus.SAME)

    @cached_property
    def precedes_withdrawal(self) -> bool:
        """Whether people were, or may have been, withdrawn from the dataset after the site last trained."""
        return self._precedes_withdrawal(self._trained)

    def update_precedes_withdrawal(self, update: BlobId) -> bool:
        """`precedes_withdrawal` for one of the site's updates, even if it has trained again since."""
        return self._precedes_withdrawal([one for one in self._trained if one.blob == update.hex()] or self._trained)

    def _precedes_withdrawal(self, trained: Sequence[LedgerEntry]) -> bool:
        history = load_withdrawals(self._store.home).history
        if not history or (not self.is_recorded and self.status is DataStatus.SAME):
            return False
        trained_ms = max((one.time_ms for one in trained), default=0)
        later = [change for change in history if change.action == "withdrawn" and change.time_ms >= trained_ms]
        if not self.dataset:
            return bool(later) and self._commitment is not None
        return any(self.dataset in (*change.rows, *change.unreached) for change in later)

    def may_have_new_split(self, *, is_table: bool) -> bool:
        """Whether the task may have trained on today's test samples.

        The split depends on the data key. Under one key a table keeps it, and so does any dataset in a withdrawal,
        but a first private task splits images and texts anew.
        """
        if self.is_from_lost_home:
            return True
        if is_table:
            return False
        if not self._trained:
            return not self.is_recorded and self.status is DataStatus.CHANGED
        content = self._trained[-1].version.partition("-")[0]  # a folder's version ends with the time of its import
        return content not in ("", self._current_version) and not self.precedes_withdrawal

    @cached_property
    def _trained(self) -> list[LedgerEntry]:
        return [one for one in self._entries if one.event is Event.MODEL]

    @cached_property
    def _recognised_name(self) -> str:
        recognised = None if self._commitment is None else self._store.recognise(self._task, self._commitment)
        return recognised[0] if recognised else ""

    @cached_property
    def _current_version(self) -> str:
        with suppress(DatasetError):
            return self._store.version(self.dataset) if self.dataset else ""
        return ""


def used_data(store: DatasetStore, task: TaskView) -> UsedData:
    """The data that this member used in a task."""
    return UsedData(store, task.id, None if task.participant is None else task.participant.data_commitment)


def is_awaited(store: DatasetStore, name: str) -> bool:
    """Whether a dataset's file is missing although the owner has not removed it, as after a restore."""
    if is_regular_file(store.path(name)):
        return False
    events = (one.event for one in reversed(store.ledger.entries("")) if one.dataset == name)
    return next((event for event in events if event in (Event.ADDED, Event.REMOVED)), None) is not Event.REMOVED


def require_present(store: DatasetStore, name: str) -> None:
    """Raise `DatasetError`, with the next step, if a dataset's file is missing."""
    if not store.path(name).is_file():
        raise DatasetError(f"dataset {name} is missing: run `bflnode data add {name}` with its old source and options")


def tasks_with_files(store: DatasetStore, names: Collection[str]) -> list[str]:
    """Hexadecimal ids of the tasks whose local files may derive from these datasets.

    That includes tasks without a recorded dataset, and stored models that the ledger does not know, as from a backup.
    """
    if not names:
        return []
    entries = store.ledger.entries()
    stored = {path.name.partition(".")[0] for path in matching_paths(store.home.own_models, f"{'[0-9a-f]' * 64}.*")}
    unrecorded = stored - {entry.task for entry in entries}
    return sorted(unrecorded | {entry.task for entry in entries if entry.task and entry.dataset in (*names, "")})


def has_always_had_ledger(home: Home) -> bool:
    """Whether a home was made by version 0.6.0 or later. A task that its ledger lacks is then a lost record."""
    origin = load_origin(home)
    return origin is not None and bool(origin.account)


def predates_ledger(home: Home, ledger: PrivacyLedger, task: str) -> bool:
    """Whether an old version, which kept no ledger, may have registered this home for a task."""
    if has_always_had_ledger(home):
        return False
    is_migrated = any(one.event is Event.IMPORTED for one in ledger.entries(""))
    return not is_migrated or any(map(_is_imported, ledger.entries(task)))


def may_lack_tasks(home: Home) -> bool:
    """Whether a restored or rebuilt home's chain is not yet known to have all tasks of the lost home."""
    if home.is_in_testnet():
        return False
    origin = load_origin(home)
    if origin is None or not origin.copy_stamp:
        return not home.has_confirmed_withdrawals()
    return origin.earlier_tasks is None


def _is_imported(entry: LedgerEntry) -> bool:
    """Whether a registration was copied from the chain for a home that had no ledger yet."""
    return entry.event is Event.REGISTRATION and not entry.version and not entry.commitment
