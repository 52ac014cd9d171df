"""Withdrawals and record linkage: imports and samples that would undo one, and replacements that miss a dataset."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.splitting import held_out
from bflnode.fl.dp.people import People
from bflnode.fl.dp.replacement import Replacement
from bflnode.fl.dp.row_matching import is_renumbered
from bflnode.node.privacy.policy import PolicyError

from .people import Holder, Match, datasets_text
from .store import DatasetStore
from .withdrawal_checks import Filtered, identified_keys, withdrawals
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


def has_withdrawn_people(store: DatasetStore, new: People, holders: Sequence[Holder]) -> bool:
    """Whether samples have somebody whom `data add` would leave out; `holders` are all datasets of the home.

    Records are searched only where identifiers would otherwise clear the samples: a stranger can have an equal one.
    """
    if new.shard is None or not load_withdrawals(store.home).people:
        return False
    listed, units = withdrawals(store), [one.unit for one in holders if one.identifies(new)]
    columns = dict.fromkeys((*listed.columns, *(one.unit for one in holders)))
    identifiers = [
        (new.shard.unit, new.units),
        *((column, new.column_identifiers(column)) for column in columns),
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
        if self.conflicting:
            return [
                f"dataset {name} gives the identifiers of {datasets_text(self.conflicting)} to other people, so a "
                "withdrawal can miss its person and remove another: add it again with --force, and with identifiers "
                "that are unique across your exports"
            ]
        if not self.foreign or stored.has_found_all:
            return []
        return [
            f"cannot tell whether dataset {name} holds people who have withdrawn from {datasets_text(self.foreign)}, "
            "because it has other identifiers: if it does, give those to "
            f"`bflnode data withdraw --unit {shlex.quote(stored.shard.unit)}`"
        ]


def check_numbering(store: DatasetStore, new: People, budget: str) -> NumberingCheck:
    """Compare an import's identifiers before it is stored. Datasets of another budget are declared disjoint."""
    listed = load_withdrawals(store.home)
    if not listed.people or new.shard is None or not len(new.units):
        return NumberingCheck()
    affected = {name for change in listed.history for name in change.rows if store.policy(name).budget == budget}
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
