"""Withdrawals and record linkage: imports and samples that would undo one, and replacements that miss a dataset."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.splitting import held_out
from bflnode.fl.linkage.people import People
from bflnode.fl.linkage.replacement import Replacement
from bflnode.fl.linkage.row_matching import is_renumbered
from bflnode.fl.linkage.table_matching import Tokens
from bflnode.node.privacy.policy import PolicyError

from .people import Holder, Match, datasets_text
from .store import DatasetStore
from .withdrawal_checks import Filtered, identified_keys, no_identifiers_text, withdrawals
from .withdrawal_list import load_withdrawals
from .withdrawn_records import record_owners


def require_identifiers(store: DatasetStore, new: People) -> None:
    """Raise `PolicyError` if data without identifiers may be an old export, which would bring withdrawn people back."""
    listed = load_withdrawals(store.home)
    if not listed.people or len(new.units):
        return
    for name in dict.fromkeys(name for change in listed.history for name in change.rows):
        holder = Holder(store, name)
        if holder.unit and holder.match(new) in (Match.SAME, Match.FORMER):
            raise PolicyError(
                f"some of these records are of dataset {name}, from which people have withdrawn, and without "
                f"identifiers they cannot be left out: give --unit {holder.unit}, with data that has this identifier"
            )


def identifier_columns(store: DatasetStore, holders: Sequence[Holder]) -> list[str]:
    """The names of the columns by which this home identifies people."""
    return list(dict.fromkeys((*load_withdrawals(store.home).columns, *(one.unit for one in holders))))


def sample_identifiers(new: People, columns: Sequence[str]) -> list[tuple[str, Tokens]]:
    """The hashed identifiers of samples, with their columns. `columns` are from `identifier_columns`."""
    found = [
        ("" if new.shard is None else new.shard.unit, new.units),
        *((column, new.column_identifiers(column)) for column in columns),
        *((column, hashes) for name, hashes in new.likely_identifiers(columns).items() for column in (name, *columns)),
    ]
    return [(column, hashes) for column, hashes in found if len(hashes)]


def unchecked_warnings(
    store: DatasetStore, label: str, forms: Sequence[People], holders: Sequence[Holder]
) -> list[str]:
    """The warnings of `data add` for a sample set, in any of its forms, that may have withdrawn people unnoticed."""
    if not load_withdrawals(store.home).people:
        return []
    for new in forms:
        if new.shard is not None:
            for unit in (new.shard.unit, *identifier_columns(store, holders)):
                if len(new.complete_identifiers(unit)):
                    return _compare_numbering(store, new, None).texts(label, unit, "use")
    remedy = 'remove them yourself, or name its identifier column with unit = "COLUMN" in its column mapping file'
    return [f"{no_identifiers_text(label)}: if it may hold some, {remedy}"]


def has_withdrawn_people(store: DatasetStore, new: People, holders: Sequence[Holder]) -> bool:
    """Whether samples have somebody whom `data add` would leave out; `holders` are all datasets of the home.

    Records are searched only where identifiers would otherwise clear the samples: a stranger can have an equal one.
    """
    if new.shard is None or not load_withdrawals(store.home).people:
        return False
    listed, units = withdrawals(store), [one.unit for one in holders if one.identifies(new)]
    columns = identifier_columns(store, holders)
    identifiers = [
        *sample_identifiers(new, columns),
        *((unit, new.complete_identifiers(unit)) for unit in units),
    ]
    if any(any(listed.contains(store.person_keys(found).tolist(), name)) for name, found in identifiers if len(found)):
        return True
    keys = identified_keys(store, new.shard) or range(len(new.shard.train) + len(held_out(new.shard)))
    return any(record_owners(listed, store.person_keys, replace(new.shard, unit=one), keys, new.table) for one in units)


@dataclass(frozen=True, slots=True)
class NumberingCheck:
    """The datasets from which people have withdrawn, and whose identifiers say nothing about an import.

    Attributes:
        foreign: those whose identifiers the import lacks.
        conflicting: those whose identifiers it gives to other people.
    """

    foreign: tuple[str, ...] = ()
    conflicting: tuple[str, ...] = ()

    def warnings(self, name: str, stored: Filtered) -> list[str]:
        """The warnings for the import, once the people who could be found have been left out."""
        if stored.has_found_all and not self.conflicting:
            return []
        return self.texts(f"dataset {name}", stored.shard.unit, "add it again with --force, and with")

    def texts(self, subject: str, unit: str, retry: str) -> list[str]:
        """The warnings for data with this identifier column. `retry` starts the advice to use other identifiers."""
        if self.conflicting:
            return [
                f"{subject} gives the identifiers of {datasets_text(self.conflicting)} to other people, so a "
                f"withdrawal can miss its person and remove another: {retry} identifiers that are unique across your "
                "exports"
            ]
        if not self.foreign:
            return []
        return [
            f"cannot tell whether {subject} holds people who have withdrawn from {datasets_text(self.foreign)}, "
            "because it has other identifiers: if it does, give those to "
            f"`bflnode data withdraw --unit {shlex.quote(unit)}`"
        ]


def check_numbering(store: DatasetStore, new: People, budget: str) -> NumberingCheck:
    """Compare an import's identifiers before it is stored. Datasets of another budget are declared disjoint."""
    if not load_withdrawals(store.home).people or new.shard is None or not len(new.units):
        return NumberingCheck()
    return _compare_numbering(store, new, budget)


def _compare_numbering(store: DatasetStore, new: People, budget: str | None) -> NumberingCheck:
    """Samples have no budget, and are compared with all datasets."""
    listed = load_withdrawals(store.home)
    changed = {name for change in listed.history for name in change.rows}
    affected = {name for name in changed if budget in (None, store.policy(name).budget)}
    alike, conflicting = set(), []
    for holder in (Holder(store, name) for name in sorted(affected)):
        is_shared = holder.people.has_any(new.units) or any(one.has_people(new.units) for one in holder.former)
        if is_shared or holder.has_identifiers_of(new):
            alike.add(holder.name)
        if holder.people.has_any(new.units) and is_renumbered(holder.people, new):
            conflicting.append(holder.name)
    foreign = {name for change in listed.history if alike.isdisjoint(change.rows) for name in change.rows}
    return NumberingCheck(tuple(sorted(foreign & affected)), tuple(conflicting))


def withdrawal_warnings(store: DatasetStore, replaced: Holder, new: People, others: Sequence[Holder]) -> list[str]:
    """Before a replacement: the stored datasets that hold, or may hold, people who are not in the new content."""
    if not others or replaced.people.shard is None:
        return []
    change, name = Replacement(replaced.people, new), replaced.name
    found: dict[str, bool | None] = dict.fromkeys(one.name for one in others)
    with suppress(DatasetError):  # a damaged schema must not stop a withdrawal
        if not change.removes_people():
            return []
        for one in others:
            found[one.name] = change.leaves_people_in(one.people)
    budget, warnings = store.policy(name).budget, []
    if holding := [other for other, holds in found.items() if holds]:
        text = f"people or records that were removed from dataset {name} are still in {datasets_text(holding)}"
        warnings.append(f"{text}, where tasks can use them. If they have withdrawn, {_advice(holding)}")
    # A dataset with another budget is declared disjoint.
    if unknown := [other for other, holds in found.items() if holds is None and store.policy(other).budget == budget]:
        text = f"cannot tell whether people who were removed from dataset {name} are still in {datasets_text(unknown)}"
        warnings.append(f"{text}. If they are, and have withdrawn, {_advice(unknown)}")
    return warnings


def _advice(names: Sequence[str]) -> str:
    source, name = ("that dataset's", names[0]) if len(names) == 1 else ("each such dataset's", "NAME")
    return (
        f"give their identifiers to `data withdraw`. Without identifiers, delete them from {source} source "
        f"and repeat its `data add` command with `--force`, or run `bflnode data remove {name}`"
    )
