"""The persons whom tasks have used, by privacy budget. A person belongs to the first budget that uses them, for good.

    data/privacy/used-BUDGET.fingerprints   keyed hashes of their identifiers and rows; see `fl.data.overlap`
    data/privacy/used.json                  the hash of each of those files, and the dataset versions that it covers

The gate records a dataset version before its first release. Versions up to 0.11.0 recorded a used dataset only when it
was replaced or removed, and a restored home learns of some uses from the chain. `complete` records both kinds.

A file with another hash covers nothing. `complete` then records the stored datasets again, and the other uses count as
lost exports, which keep other budgets from taking further persons.
"""

import hashlib
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Protocol

from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.folder_dataset import stored_folder
from bflnode.fl.data.overlap import (
    count_missing_datasets,
    fingerprints,
    has_units,
    largest_row_count,
    merged,
    readable_part,
    unit_fingerprints,
    units_of_shared_rows,
    without_identified,
)
from bflnode.fl.data.samples import DatasetError, Shard, load_shard
from bflnode.fl.data.splitting import light_records
from bflnode.fl.linkage.former_people import Former
from bflnode.fl.linkage.row_matching import without_rows
from bflnode.fl.tables.schemas.persons import identifiers_of
from bflnode.fl.tables.values.table import Table
from bflnode.node.config.home import KEY_MODE, HomeError
from bflnode.node.ingest.datasets import MAX_REMEMBERED
from bflnode.node.privacy.ledger import RELEASES, Event, LedgerEntry, PrivacyLedger
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.support.formatting import listed, printable
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors

MAX_NAMED_PERSONS = 10

Use = tuple[str, str]
"""A dataset version, and the budget under which a task used it."""


class Datasets(Protocol):
    """The part of `DatasetStore` that this module uses; the store imports it."""

    ledger: PrivacyLedger

    def names(self) -> tuple[str, ...]:
        """The datasets that exist."""

    def files(self, name: str) -> dict[str, Path]:
        """A dataset's file and its copies, by version."""

    def former(self, name: str) -> tuple[Former, ...]:
        """The fingerprints of the datasets that were replaced or removed under a name."""

    def comparable(self, shard: Shard) -> Shard:
        """A dataset with unkeyed hashes of its identifiers."""

    def commits_to(self, task: Hash, commitment: Hash, version: str) -> bool:
        """Whether a data commitment is to this content."""


@dataclass(frozen=True, slots=True)
class _Index:
    """The content of `used.json`.

    Attributes:
        key_check: a hash of the fingerprints' key. Under another key they match nobody, and cover nothing.
        recorded: the uses whose persons are in the fingerprints.
        lost: task id and budget of the uses whose export the owner has confirmed as lost.
        hashes: by budget, the SHA-256 of the file for which `recorded` and `lost` hold; while the file is being
            replaced, also that of the next one. None from versions up to 0.12.0, which ignore and drop this key.
    """

    key_check: str = ""
    recorded: tuple[Use, ...] = ()
    lost: tuple[tuple[str, str | None], ...] = ()
    hashes: dict[str, tuple[str, ...]] | None = None

    def of_budgets(self, hashes: dict[str, tuple[str, ...]]) -> "_Index":
        """The entries of only these budgets, with the hashes of their files."""
        recorded = tuple(use for use in self.recorded if use[1] in hashes)
        return _Index(self.key_check, recorded, tuple(one for one in self.lost if (one[1] or "") in hashes), hashes)


_INDEX = TypeAdapter(_Index)


class _LedgerUses:
    """The uses that a ledger shows, by the fate of their dataset's file.

    Attributes:
        current: by dataset, the uses since its file was stored. Formats 1 to 3 recorded no version, and some no name.
        retired: the uses of files that were replaced or removed since.
        missing: releases from those files and from files that a restore has lost, and registrations that were
            recovered from the chain.
        imported: by dataset, the versions that were stored.
        stored_names: the datasets that were stored since the last use without a name.
        budgets: those with a release.
        without_identifiers: name and budget of the datasets that had no privacy unit in a release.
    """

    def __init__(self) -> None:
        self.current: dict[str, dict[Use, LedgerEntry]] = {}
        self.retired: set[Use] = set()
        self.missing: list[LedgerEntry] = []
        self.imported: dict[str, set[str]] = defaultdict(set)
        self.stored_names: set[str] = set()
        self.budgets: set[str] = set()
        self.without_identifiers: set[tuple[str, str]] = set()

    def add(self, entry: LedgerEntry) -> None:
        if entry.event in (Event.ADDED, Event.REMOVED):
            uses = self.current.pop(entry.dataset, {})
            self.stored_names.add(entry.dataset)
            self.imported[entry.dataset].update(filter(None, [entry.version]))
            self.missing += (one for one in uses.values() if one.version)
            if entry.event is Event.REMOVED or entry.note:  # an import without a note found no file to replace
                self.retired.update(use for use, one in uses.items() if one.version)
        elif entry.event in RELEASES:
            self.budgets.add(entry.budget)
            if entry.version and not entry.unit:
                self.without_identifiers.add((entry.dataset, entry.budget))
            if entry.commitment and not entry.version:
                self.missing.append(entry)
                return
            self.current.setdefault(entry.dataset, {}).setdefault(use_of(entry), entry)
            if not entry.dataset:
                self.stored_names.clear()

    def releases(self) -> list[LedgerEntry]:
        """One release for each use of a known version."""
        entries = (*self.missing, *(one for own in self.current.values() for one in own.values()))
        return [one for one in entries if one.version]

    def of_file(self, name: str) -> list[Use]:
        """The uses that the stored file of this name has had, or may have had."""
        unnamed = () if name in self.stored_names else self.current.get("", ())
        return [*self.current.get(name, ()), *unnamed]


class UsedPersons:
    """The record of one home. Methods raise as `DatasetStore` does, and writing ones need the ledger's lock."""

    def __init__(self, store: Datasets, key: Callable[[], bytes]) -> None:
        """`key` returns the key of the fingerprints, which is empty while the home has no data key."""
        self._store, self.key = store, key
        self._folder = store.ledger.path.parent
        self._index_file = self._folder / "used.json"
        self._migrated: tuple[object, _Index] | None = None

    def files(self) -> dict[str, Path]:
        """By budget, the file with the fingerprints of its persons."""
        with disk_errors(self._folder, "listing fingerprints of datasets"):  # `glob` would hide a disk error
            paths = sorted(self._folder.iterdir()) if is_present(self._folder) else []
        return {path.stem.removeprefix("used-"): path for path in paths if path.match("used-*.fingerprints")}

    def by_budget(self) -> dict[str, bytes]:
        """The fingerprints of each budget's persons."""
        return {budget: readable_part(self._content(budget)) for budget in self.files()}

    def used_budgets(self) -> set[str]:
        """The budgets under which something has left the node."""
        with self._store.ledger.tally(_LedgerUses) as uses:
            return {*uses.budgets, *self.files()}

    def datasets_without_identifiers(self) -> list[tuple[str, str]]:
        """Name and budget of the used datasets whose persons only their records can show."""
        with self._store.ledger.tally(_LedgerUses) as uses:
            return sorted(uses.without_identifiers)

    def fingerprints_of(self, path: Path) -> bytes:
        """The fingerprints of a dataset's file; none for a folder dataset, which the node never reads."""
        if stored_folder(path):
            return b""
        return fingerprints(self._store.comparable(load_shard(path, exact=False)), self.key())

    def without_other_budgets(self, shard: Shard, budget: str) -> tuple[Shard, int]:
        """A dataset without the persons of other budgets, and their number. Only a person's own identifier decides."""
        units = light_records(self._store.comparable(shard)).units
        assert units is not None, "the caller has checked that the dataset has identifiers"
        others = b"".join(theirs for other, theirs in self.by_budget().items() if other != budget)
        if not (is_used := has_units(others, units, self.key())).any():
            return shard, 0
        try:
            kept = without_rows(shard, is_used.tolist())
        except DatasetError as error:
            raise PolicyError(
                f"without the persons whom other budgets have used, {error}: wait for an export with more new persons"
            ) from error
        # They have not withdrawn, so the column mapping keeps the entries that the next export needs for them.
        return replace(kept, answers=shard.answers), len(set(units[is_used].tolist()))

    def advice_on_equal_records(self, shard: Shard, source: Table | None, known: bytes) -> str:
        """The remedies if a dataset has records of the fingerprints `known` under other identifiers."""
        advice = "the identifiers differ there, so give each person the same one in all exports"
        if source is None or not source.has(shard.unit):
            return advice
        units = units_of_shared_rows(self._store.comparable(shard), self.key(), known)
        if not (names := identifiers_of(source.column(shard.unit), units)):
            return advice
        shown, others = names[:MAX_NAMED_PERSONS], names[MAX_NAMED_PERSONS:]
        shown += [f"{len(others)} more"] * bool(others)
        return printable(
            f"{advice}. This concerns {shard.unit} {listed(shown)}. If those are different persons with equal records, "
            "such as twins, remove their rows from the file"
        )

    def record(self, entry: LedgerEntry) -> None:
        """Before a release: add the persons of its dataset version to its budget, unless that is done.

        Raises:
            PolicyError: the version was replaced before its first release, so its persons are not known.
        """
        use = use_of(entry)
        if not entry.version or use in self._recorded():
            return
        if (path := self._store.files(entry.dataset).get(use[0])) is None:
            raise PolicyError(f"dataset {entry.dataset} was replaced during the round: trying again")
        self.add(entry.budget, self.fingerprints_of(path), [use[0]])

    def complete(self) -> None:
        """Record the stored datasets that the ledger shows as used, and that the gate has not recorded."""
        if not self.key():
            return
        if self._stored_index().hashes is None and self.files():
            self._save(self._index())
        for path, budget, versions in list(self._unrecorded_files()):
            with suppress(DatasetError):  # a damaged file must stay replaceable
                self.add(budget, self.fingerprints_of(path), versions)

    def identify(self, shard: Shard, budget: str) -> None:
        """Record the identifiers of a dataset's persons whose rows this budget has used without identifiers."""
        if shard.train.units is not None and (known := without_identified(readable_part(self._content(budget)))):
            units = units_of_shared_rows(self._store.comparable(shard), self.key(), known)
            self.add(budget, unit_fingerprints(units, self.key()))

    def add(self, budget: str, persons: bytes, versions: Collection[str] = ()) -> None:
        """Add fingerprints to a budget, and then the versions that they cover: a crash in between only repeats this."""
        index, path, before = self._index(), self._path(budget), self._content(budget)
        content, hashes = merged(readable_part(before), persons), index.hashes or {}
        digest = hashlib.sha256(content).hexdigest()
        if budget in hashes and content != before:
            self._save(replace(index, hashes=hashes | {budget: (*hashes[budget], digest)}))
        with disk_errors(path, "writing fingerprints of a dataset"):
            write_durably(path, content, mode=KEY_MODE)
        recorded = tuple(sorted({*index.recorded, *((one, budget) for one in versions)}))
        self._save(replace(index, recorded=recorded, hashes=hashes | {budget: (digest,)}))

    def known_uses(self) -> set[Use]:
        """The uses that are recorded, or that `complete` would record."""
        due = {(version, budget) for _, budget, versions in self._unrecorded_files() for version in versions}
        return self._recorded() | due

    def lost_releases(self) -> list[LedgerEntry]:
        """One release of each dataset version that the ledger has, and whose persons are not known."""
        known = self.known_uses()
        with self._store.ledger.tally(_LedgerUses) as uses:
            return [one for one in uses.releases() if use_of(one) not in known]

    def confirmed_losses(self) -> set[tuple[str, str | None]]:
        """Task id and budget of the uses whose export the owner has confirmed as lost."""
        return set(self._index().lost)

    def confirm_losses(self, losses: Collection[tuple[str, str | None]]) -> None:
        """Add to `confirmed_losses`."""
        index = self._index()
        self._save(replace(index, lost=tuple(dict.fromkeys((*index.lost, *losses)))))

    def _recorded(self) -> set[Use]:
        return set(self._index().recorded)

    def _unrecorded_files(self) -> Iterator[tuple[Path, str, set[str]]]:
        """The stored files that a budget has used and not recorded, with all versions that they stand for."""
        recorded = self._recorded()
        for name in self._store.names():
            with self._store.ledger.tally(_LedgerUses) as uses:
                own = [use for use in uses.of_file(name) if use not in recorded]
                missing = [one for one in uses.missing if not one.version or use_of(one) not in recorded]
            files = self._store.files(name) if own or missing else {}
            for version, path in files.items():
                unrecorded = (one for one in missing if (version, one.budget) not in recorded)
                matches = [*own, *((version, one.budget) for one in unrecorded if self._is_of(one, version))]
                for budget in dict.fromkeys(budget for _, budget in matches):
                    versions = {version, *(one for one, used in matches if one and used == budget)}
                    if any((one, budget) not in recorded for one in versions):
                        yield path, budget, versions

    def _is_of(self, release: LedgerEntry, version: str) -> bool:
        if release.version:
            return use_of(release)[0] == version
        task, commitment = (Hash(bytes.fromhex(text)) for text in (release.task, release.commitment))
        return self._store.commits_to(task, commitment, version)

    def _path(self, budget: str) -> Path:
        return self._folder / f"used-{budget}.fingerprints"

    def _content(self, budget: str) -> bytes:
        path = self._path(budget)
        with disk_errors(path, "reading fingerprints of a dataset"):
            return path.read_bytes() if is_present(path) else b""

    def _index(self) -> _Index:
        """The entries of `used.json` that hold for today's files."""
        stored = self._stored_index()
        with disk_errors(self._folder, "reading fingerprints of a dataset"):
            found: dict[str, tuple[str, ...]] = {
                budget: (_file_hash(path, file_state(path)),) for budget, path in self.files().items()
            }
        if stored.hashes is not None:
            return stored.of_budgets(
                {name: one for name, one in found.items() if one[0] in stored.hashes.get(name, ())}
            )
        state = (stored, found, len(self._store.ledger.entries("")))
        if self._migrated is None or self._migrated[0] != state:
            self._migrated = state, self._with_hashes(stored, found)
        return self._migrated[1]

    def _with_hashes(self, index: _Index, found: dict[str, tuple[str, ...]]) -> _Index:
        """Migrate an index that has no hashes, or is missing. Every version has recorded a use when its file went.

        The stored datasets are left for `complete` to record again, which is exact.
        """
        stored = {version for name in self._store.names() for version in self._store.files(name)} if found else set()
        with self._store.ledger.tally(_LedgerUses) as uses:
            claimed = {*uses.retired, *index.recorded}
            releases = uses.releases()
            imported = {name: versions - stored for name, versions in uses.imported.items()}
        gone = {use for use in claimed if use[0] not in stored}
        intact = {
            budget: digest
            for budget, digest in found.items()
            if self._seems_complete(budget, [one for one in releases if use_of(one) in gone], imported)
        }
        return replace(index, recorded=tuple(sorted(gone))).of_budgets(intact)

    def _seems_complete(self, budget: str, releases: list[LedgerEntry], imported: dict[str, set[str]]) -> bool:
        """Whether a file without a recorded hash has the datasets of these releases, by the evidence that remains.

        The fingerprints of a name's former datasets do not say which were used, but the ledger says how many were not.
        """
        content, own = self._content(budget), [one for one in releases if one.budget == budget]
        if readable_part(content) != content or max((one.rows for one in own), default=0) > largest_row_count(content):
            return False
        for name in {one.dataset for one in own}:
            unused = imported.get(name, set()) - {use_of(one)[0] for one in own}
            with suppress(DatasetError):
                former = b"".join(one.records for one in self._store.former(name))
                if count_missing_datasets(former, content) > len(unused):
                    return False
        return True

    def _stored_index(self) -> _Index:
        with disk_errors(self._index_file, "reading the list of used datasets"):
            if not is_present(self._index_file):
                return _Index()
            index = _parsed(self._index_file, self._index_file.read_bytes())
        return index if index.key_check == self._key_check() else _Index(hashes={})

    def _save(self, index: _Index) -> None:
        with disk_errors(self._index_file, "writing the list of used datasets"):
            content = _INDEX.dump_json(replace(index, key_check=self._key_check()))
            write_durably(self._index_file, content + b"\n", mode=KEY_MODE)

    def _key_check(self) -> str:
        return tagged_hash("dataset-fingerprints", self.key()).hex()


def use_of(release: LedgerEntry) -> Use:
    """The version and budget of a release. A folder dataset's version ends with the time of its import."""
    return release.version.partition("-")[0], release.budget


def file_state(path: Path) -> tuple[Path, int, int, int]:
    """A key for cached results about a file. Unlike the time of modification, a copy cannot keep the time of change."""
    status = path.stat()
    return path, status.st_ino, status.st_ctime_ns, status.st_size


@lru_cache(maxsize=MAX_REMEMBERED)
def _file_hash(path: Path, _state: object) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@lru_cache(maxsize=4)
def _parsed(path: Path, content: bytes) -> _Index:
    try:
        return _INDEX.validate_json(content)
    except ValidationError as error:
        raise HomeError(f"{path} is damaged, so no dataset is used: delete it, and the node writes it again") from error
