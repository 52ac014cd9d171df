"""Enforces the withdrawal list: at each import, at each release, and after an interrupted withdrawal.

`DatasetStore` and the gate call these functions, which raise as `DatasetStore` does.
"""

import logging
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import compress
from pathlib import Path
from typing import Protocol

from bflnode.fl.data.samples import DatasetError, Shard, load_shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.encoders.cache import clear_cache
from bflnode.fl.linkage.people import People
from bflnode.fl.linkage.row_matching import NOBODY, identifier_hashes, without_rows
from bflnode.fl.tables.schemas.persons import hash_identifiers
from bflnode.fl.tables.values.table import Table, name_key
from bflnode.fl.tables.views.keys import Keys
from bflnode.node.config.home import Home, HomeError
from bflnode.node.ingest.datasets import MAX_REMEMBERED, summary
from bflnode.node.privacy.ledger import WITHDRAWAL_NOTE, Event, LedgerEntry, PrivacyLedger
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.durable import is_present, is_regular_file, matching_paths, sync_folder
from bflnode.storage.errors import disk_errors

from .withdrawal_list import WithdrawalList, load_withdrawals, save_withdrawals
from .withdrawn_records import recognised_people

STAGED_SUFFIX = ".staged"
"""Added to the name of a dataset's file for its next content, until the withdrawal is committed."""

_cleared: set[object] = set()
"""Dataset versions that hold nobody of a given list: each status asks the gate again, and must not load them."""

_log = logging.getLogger(__name__)


class Datasets(Protocol):
    """The part of `DatasetStore` that this module uses; the store imports it."""

    home: Home
    ledger: PrivacyLedger

    def names(self) -> tuple[str, ...]:
        """The datasets that exist."""

    def path(self, name: str) -> Path:
        """The file of a dataset."""

    def version(self, name: str) -> str:
        """The hash of that file."""

    def describe(self, event: Event, name: str) -> LedgerEntry:
        """A ledger entry about a dataset."""

    def person_keys(self, units: Keys) -> Keys:
        """The keyed hashes of identifiers."""

    def drop_copies(self, name: str) -> None:
        """Delete the cached views and the copies of a dataset."""


@dataclass(frozen=True, slots=True)
class Filtered:
    """A dataset that is being imported, without the people who have withdrawn.

    Attributes:
        rows: the number that were left out.
        warning: says so, or that the dataset could not be checked; otherwise empty.
        has_found_all: whether every person on the list was found in it.
        used_persons: the number of further persons who were left out, because another budget has used them.
    """

    shard: Shard
    rows: int = 0
    warning: str = ""
    has_found_all: bool = False
    used_persons: int = 0


def key_check(store: Datasets) -> int:
    """The value of `WithdrawalList.key_check` under the home's present data key."""
    return int(store.person_keys(identifier_hashes(["1"]))[0])


def withdrawals(store: Datasets) -> WithdrawalList:
    """The list; raises `HomeError` if its hashes have another key, since they would then match nobody."""
    listed, home = load_withdrawals(store.home), store.home
    if listed.people and listed.key_check != key_check(store):
        raise HomeError(
            f"the withdrawal list {home.withdrawal_file} was made with another data key: restore {home.data_key_file}, "
            "or delete the list and give all withdrawn people to `bflnode data withdraw --allow-unknown` again"
        )
    return listed


def identified_keys(store: Datasets, shard: Shard) -> list[int] | None:
    """The person key of each row of `all_records`; None for a dataset without identifiers."""
    keys: list[int] = []
    for part in (shard.train, held_out(shard)):
        if part.units is None:
            return None
        keys += (store.person_keys(part.units) if part.person_keys is None else part.person_keys).tolist()
    return keys


def withdrawn_rows(store: Datasets, table: Table) -> list[bool]:
    """Mark the rows of a table whose privacy unit is on the list."""
    if table.units is None:
        return [False] * table.rows
    return withdrawals(store).contains(store.person_keys(table.units).tolist(), table.unit)


def no_identifiers_text(subject: str) -> str:
    """The start of the warning for an import or a sample set that cannot be compared with the list."""
    return f"{subject} has no identifiers, so people who have withdrawn cannot be left out of it"


def without_withdrawn(store: Datasets, name: str, shard: Shard, source: Table | None = None) -> Filtered:
    """Leave the listed people out of a dataset that is about to be stored; the caller holds the ledger's lock.

    Args:
        store: the home's datasets.
        name: of the dataset.
        shard: its content.
        source: its file with all columns, in which an undeclared column may have a listed identifier.

    Raises:
        PolicyError: no training row would remain, or people have withdrawn and the list is missing.
    """
    listed = withdrawals(store)
    if not store.home.withdrawal_file.exists() and unlisted_withdrawals(store):
        raise PolicyError(lost_list_text(store))
    if not listed.people:
        return Filtered(shard)
    keys = identified_keys(store, shard)
    if keys is None:
        text = no_identifiers_text(f"dataset {name}")
        return Filtered(shard, warning=f"{text}: if it may hold some, add it again with --force --unit COLUMN")
    recognised, owners = _listed_owners(store, listed, shard, keys, source)
    found = {key for key, owner in owners if owner != NOBODY}
    is_listed = [key in found for key in keys]
    if not any(is_listed):
        return Filtered(shard)
    rows, people = sum(is_listed), len(found.intersection(keys))
    try:
        kept = without_rows(shard, is_listed)
    except DatasetError as error:
        raise PolicyError(f"without the people who have withdrawn, {error} in dataset {name}: add more data") from error
    if shard.preprocessing.encoder is not None:  # encoding has cached their embeddings again
        _clear_embeddings()
    is_new = [not is_known for is_known in listed.contains(list(recognised), shard.unit)]
    pseudonyms = dict(compress(recognised.items(), is_new))
    _list_pseudonyms(store, listed, pseudonyms, shard.unit)
    evidence = "their records" if pseudonyms else shard.unit
    who = "1 person who has" if people == 1 else f"{people} people who have"
    text = f"left {rows} {'row' if rows == 1 else 'rows'} of {who} withdrawn out of dataset {name} (by {evidence})"
    return Filtered(kept, rows, f"{text}: delete them from its source too", _has_all(listed, owners))


def finds_all_withdrawn(store: Datasets, new: People) -> bool:
    """Whether `without_withdrawn` would find every listed person in an import."""
    listed = withdrawals(store)
    if new.shard is None or (keys := identified_keys(store, new.shard)) is None:
        return False
    return _has_all(listed, _listed_owners(store, listed, new.shard, keys, new.table)[1])


def _has_all(listed: WithdrawalList, owners: list[tuple[int, int]]) -> bool:
    return len({owner for _, owner in owners} - {NOBODY}) == len(listed.people)


def _listed_owners(
    store: Datasets, listed: WithdrawalList, shard: Shard, keys: list[int], source: Table | None
) -> tuple[dict[int, int], list[tuple[int, int]]]:
    """The `recognised_people`, and all pairs of a person key and its index in the list, or `NOBODY`."""
    recognised = recognised_people(listed, store.person_keys, shard, keys, source)
    owners = [*recognised.items(), *zip(keys, listed.owners(keys, shard.unit), strict=True)]
    for column in listed.columns:
        if source is not None and source.has(column) and source.has(shard.unit):
            own, other = (store.person_keys(hash_identifiers(source.column(one))) for one in (shard.unit, column))
            owners += zip(own.tolist(), listed.owners(other.tolist(), column), strict=True)
    return recognised, owners


def _list_pseudonyms(store: Datasets, listed: WithdrawalList, pseudonyms: dict[int, int], column: str) -> None:
    """Keep these people out even after their records change, unless a stored dataset uses the pseudonym."""
    taken: set[int] = set()
    for name in store.names() if pseudonyms else ():
        with suppress(DatasetError):
            if name_key(summary(store.path(name)).unit) == name_key(column):
                taken.update(identified_keys(store, load_shard(store.path(name), exact=False)) or ())
    if free := [(key, index) for key, index in pseudonyms.items() if key not in taken]:
        save_withdrawals(store.home, listed.with_identifiers(free, column))


def check_withdrawals(store: Datasets, entry: LedgerEntry) -> None:
    """Raise `PolicyError` if an output may contain a person who has withdrawn."""
    listed, name, path = withdrawals(store), entry.dataset, store.path(entry.dataset)
    if not entry.version or not is_regular_file(path):
        return
    if fault := lost_list_text(store):
        raise PolicyError(fault)
    if not store.home.has_confirmed_withdrawals() and (summary(path).is_table or _has_identifiers(store)):
        raise PolicyError(
            "this home was restored or copied, so its withdrawal list may be out of date: check it with "
            "`bflnode data withdraw --confirm-list`"
        )
    if not listed.people:
        return
    current = store.version(name)
    if listed.forbids(current) or _holds_listed(store, listed, path, current):
        raise PolicyError(f"dataset {name} holds people who have withdrawn: run `bflnode data withdraw --resume`")
    if listed.forbids(entry.version):
        raise PolicyError(f"people were withdrawn from dataset {name} during the round: trying again")


def unlisted_withdrawals(store: Datasets) -> int:
    """How many withdrawals the ledger records and the list's history lacks, at least: it has an entry per dataset."""
    recorded = Counter(one.dataset for one in store.ledger.entries("") if one.note == WITHDRAWAL_NOTE)
    listed = Counter(name for change in load_withdrawals(store.home).history for name in change.rows)
    return max((recorded - listed).values(), default=0)


def list_loss(store: Datasets) -> str:
    """The loss of the withdrawal list or of part of it, until the owner has dealt with it; otherwise empty."""
    home, count = store.home, unlisted_withdrawals(store)
    is_missing = not home.withdrawal_file.exists()
    if is_missing and (count or (home.withdrawal_stamp_file.exists() and _has_identifiers(store))):
        return f"the withdrawal list {home.withdrawal_file} is missing"
    if count and not (home.has_confirmed_withdrawals() and load_withdrawals(home).history):
        return f"the withdrawal list {home.withdrawal_file} was lost, or replaced by an older one"
    return ""


def lost_list_text(store: Datasets) -> str:
    """The hold that follows from `list_loss`, with the next step; empty if there is none."""
    loss = list_loss(store)
    return loss and (
        f"{loss}, so no dataset is used: restore it from a backup, or give all withdrawn people to `bflnode data "
        "withdraw --allow-unknown` again; then run `bflnode data withdraw --confirm-list`"
    )


def _has_identifiers(store: Datasets) -> bool:
    """With identifiers in one dataset, a withdrawal can also have changed those that have none."""
    for name in store.names():
        with suppress(DatasetError):
            if summary(store.path(name)).unit:
                return True
    return False


def _holds_listed(store: Datasets, listed: WithdrawalList, path: Path, version: str) -> bool:
    """A file can be put in place without an import: from a backup, or by the setting `training.shard`."""
    found = summary(path)
    state = (version, listed.key_check, listed.history[-1:] and listed.history[-1].time_ms, len(listed.people))
    if found.unit and state not in _cleared:
        keys = identified_keys(store, load_shard(path, exact=False))
        if keys is not None and any(listed.contains(keys, found.unit)):
            return True
        if len(_cleared) >= MAX_REMEMBERED:
            _cleared.clear()
        _cleared.add(state)
    return False


def staged_path(path: Path) -> Path:
    """The place of a dataset's next content."""
    return path.with_name(path.name + STAGED_SUFFIX)


def finish_withdrawal(store: Datasets) -> None:
    """Do the pending work of a committed withdrawal, if there is any; the caller holds the ledger's lock."""
    listed = load_withdrawals(store.home)
    if listed.pending is None:
        return
    for name, version in listed.pending.datasets.items():
        path = store.path(name)
        with disk_errors(path, "replacing a dataset"):
            if is_regular_file(path) and is_present(staged_path(path)) and store.version(name) == version:
                staged_path(path).replace(path)
                sync_folder(path.parent)
        store.drop_copies(name)
        if is_regular_file(path):
            entry = replace(store.describe(Event.ADDED, name), note=WITHDRAWAL_NOTE)
            last = next((one for one in reversed(store.ledger.entries("")) if one.dataset == name), None)
            if entry.version != version and (last is None or last.version != entry.version):
                store.ledger.append(entry)
    with disk_errors(store.home.root, "deleting files of withdrawn people"):
        files = [path for pattern in listed.pending.files for path in matching_paths(store.home.root, pattern)]
        for path in files:
            path.unlink(missing_ok=True)
        for folder in {path.parent for path in files}:
            sync_folder(folder)
    if listed.pending.clears_cache:
        _clear_embeddings()
    discard_unfinished_files(store)
    discard_drafted_samples(store.home)
    save_withdrawals(store.home, replace(listed, pending=None))


def discard_unfinished_files(store: Datasets) -> None:
    """Delete staged datasets, and those that a crash left half written; the caller holds the ledger's lock."""
    home = store.home
    with disk_errors(home.root, "deleting unfinished datasets"):
        for path in (
            *matching_paths(home.shard.parent, f"{home.shard.name}.*"),
            *matching_paths(home.data_sets, "*.npz.*"),
        ):
            if path.suffix in (STAGED_SUFFIX, ".partial"):
                path.unlink(missing_ok=True)


def discard_drafted_samples(home: Home) -> None:
    """Delete the copies of a program's probe and validation sets that versions up to 0.7.0 kept. No task needs them."""
    with disk_errors(home.drafts, "deleting copies of samples"):
        for path in (*matching_paths(home.drafts, "*/probe.npz*"), *matching_paths(home.drafts, "*/validation.npz*")):
            path.unlink(missing_ok=True)
            sync_folder(path.parent)


def _clear_embeddings() -> None:
    """The cache is keyed by raw records, which the node does not keep, so it cannot delete single entries."""
    try:
        clear_cache()
    except OSError as error:
        _log.warning("cannot delete %s (%s): run `bflnode encoder clear-cache`", error.filename, error.strerror)
