"""The withdrawal list, `config/withdrawals.json`: keyed hashes of the people who may be in no later release.

Writing the list is the commit point of a withdrawal. From then on the gate refuses every dataset version that holds
these people, and the list's `pending` work replaces those versions, also after a crash.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import Literal

from pydantic import TypeAdapter, ValidationError

from bflnode.fl.linkage.record_hashes import Columns
from bflnode.fl.linkage.row_matching import NOBODY, Owners
from bflnode.fl.tables.values.table import name_key
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors

VERSION_DIGITS = 16
"""Hexadecimal digits that the list keeps of a dataset version: the versions of one home differ in 64 bits."""


@dataclass(frozen=True, slots=True)
class Identifier:
    """A person key, and the `name_key` of the column in which it identifies the person; empty for every column."""

    key: int
    column: str = ""


@dataclass(frozen=True, slots=True)
class Records:
    """Keyed hashes of a person's whole records, over these columns."""

    columns: Columns
    hashes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Person:
    """One person who has withdrawn.

    Attributes:
        identifiers: the owner's, then those that other datasets have for the same records.
        versions: the dataset versions that held the person.
        records: those that nobody else had; version 0.4.0 kept none.
    """

    identifiers: tuple[Identifier, ...]
    versions: tuple[str, ...] = ()
    records: tuple[Records, ...] = ()


@dataclass(frozen=True, slots=True)
class Change:
    """One change of the list, as the audit report has it: counts and a time, and no keys.

    Attributes:
        people: the number that were added or taken off; for `confirmed`, the number on the list.
        rows: by dataset, the number of rows that were deleted.
        unreached: the datasets that may still hold these people.
        actor: the user who made the change.
    """

    action: Literal["withdrawn", "reinstated", "confirmed"]
    time_ms: int
    people: int
    rows: Mapping[str, int] = field(default_factory=dict)
    unreached: tuple[str, ...] = ()
    actor: str = field(default="", compare=False)


@dataclass(frozen=True, slots=True)
class Pending:
    """The work that follows the commit point. Each step can be repeated.

    Attributes:
        datasets: by name, the version that held the people. A staged file, if there is one, replaces it.
        files: glob patterns, relative to the home, of files that were computed from those versions.
        clears_cache: whether to delete the embedding cache.
    """

    datasets: Mapping[str, str]
    files: tuple[str, ...] = ()
    clears_cache: bool = False


@dataclass(frozen=True, slots=True)
class WithdrawalList:
    """The content of the file.

    Attributes:
        key_check: the person key of a constant, which shows whether the home still has the same data key.
        columns: the names of the identifier columns in which people were found.
    """

    people: tuple[Person, ...] = ()
    history: tuple[Change, ...] = ()
    columns: tuple[str, ...] = ()
    key_check: int = 0
    pending: Pending | None = None

    def owners(self, keys: Sequence[int], column: str) -> Owners:
        """For each person key of an identifier column, the index in `people`, or `NOBODY`."""
        columns = ("", name_key(column))
        places = {
            one.key: index
            for index, person in enumerate(self.people)
            for one in person.identifiers
            if one.column in columns
        }
        return [places.get(key, NOBODY) for key in keys]

    def contains(self, keys: Sequence[int], column: str) -> list[bool]:
        """For each person key of an identifier column, whether it is on the list."""
        return [owner != NOBODY for owner in self.owners(keys, column)]

    def with_identifiers(self, owners: Iterable[tuple[int, int]], column: str) -> "WithdrawalList":
        """The list with further identifiers of a column, given as pairs of a person key and an index in `people`."""
        people = list(self.people)
        for key, index in sorted(set(owners)):
            further = Identifier(key, name_key(column))
            people[index] = replace(people[index], identifiers=(*people[index].identifiers, further))
        return replace(self, people=tuple(people))

    def forbids(self, version: str) -> bool:
        """Whether a dataset version held one of the people."""
        return any(version[:VERSION_DIGITS] in person.versions for person in self.people)


_LIST = TypeAdapter(WithdrawalList)


def load_withdrawals(home: Home) -> WithdrawalList:
    """The list of a home. It is read for every decision, so a withdrawal needs no restart.

    Raises:
        HomeError: the file is damaged.
        StorageError: the disk fails.
    """
    path = home.withdrawal_file
    with disk_errors(path, "reading the withdrawal list"):
        return _parsed(path, path.read_bytes()) if is_present(path) else WithdrawalList()


@lru_cache(maxsize=4)
def _parsed(path: Path, content: bytes) -> WithdrawalList:
    try:
        return _LIST.validate_json(content)
    except ValidationError as error:
        raise HomeError(
            f"the withdrawal list {path} is damaged, so no dataset is used: restore it from a backup, or delete it and "
            "give all withdrawn people to `bflnode data withdraw --allow-unknown` again"
        ) from error


def save_withdrawals(home: Home, listed: WithdrawalList, *, confirms: bool = False) -> None:
    """Replace the list; the caller holds the ledger's lock. A restored list stays unconfirmed unless `confirms`."""
    with disk_errors(home.withdrawal_file, "writing the withdrawal list"):
        is_confirmed = confirms or home.has_confirmed_withdrawals()
        write_durably(home.withdrawal_file, _LIST.dump_json(listed) + b"\n", mode=KEY_MODE)
        if is_confirmed:
            home.confirm_withdrawals()
