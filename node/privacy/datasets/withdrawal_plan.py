"""Plans a withdrawal without changing anything: who is where, which tasks are affected, and what is out of reach."""

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations
from pathlib import Path
from typing import Literal

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.splitting import held_out
from bflnode.fl.encoders.cache import cache_size_bytes
from bflnode.fl.linkage.people import People
from bflnode.fl.linkage.row_matching import (
    NOBODY,
    Owners,
    RowMatch,
    identifier_hashes,
    is_renumbered,
    match_rows,
    without_rows,
)
from bflnode.fl.tables.checks.mapped_cells import entry_names, orphaned_cells, untraced_entries
from bflnode.fl.tables.schemas.persons import BLANK
from bflnode.fl.tables.values.table import name_key
from bflnode.node.config.testnet_notes import files_with_notes
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.context import NO_TASK, GateContext
from bflnode.node.privacy.ledger import RELEASES
from bflnode.node.privacy.policy import PolicyError

from .fitted_models import fitted_models
from .published_samples import SampleEffect, sample_effects
from .sent_data import Sent, sent_without_noise
from .store import DatasetStore, version_of
from .used_data import may_lack_tasks, used_data
from .withdrawal_checks import identified_keys, key_check, withdrawals
from .withdrawal_list import VERSION_DIGITS, Identifier, Person, WithdrawalList
from .withdrawn_records import with_records

OUT_OF_REACH = (
    "your source files and your backups: delete the rows there",
    "models, results and samples that were published, and updates that this node has already committed to",
    "the logs in the home's run/ folder, where an error can quote a value: delete them while the node is stopped",
    "your column mapping files, and models that you exported with a mapping: delete any of their cells there",
)
"""What no withdrawal changes."""


@dataclass(frozen=True, slots=True, eq=False)
class Removal:
    """The rows that one dataset loses.

    Attributes:
        unit: its identifier column; empty if it has none.
        found_by: `identifier`, or `records` if it lacks the owner's identifiers and has equal records.
    """

    name: str
    unit: str
    owners: Owners
    found_by: Literal["identifier", "records"]

    @property
    def rows(self) -> int:
        """The number of rows."""
        return len(self.owners) - self.owners.count(NOBODY)


@dataclass(frozen=True, slots=True)
class Unreached:
    """A dataset that holds or may hold the people, and is not cleared of them.

    Attributes:
        reason: with the next step.
        is_blocked: it certainly holds them, so the gate refuses it. Otherwise tasks can still use it.
    """

    dataset: str
    reason: str
    is_blocked: bool = False


@dataclass(frozen=True, slots=True)
class MappingEffect:
    """The entries of a dataset's stored column mapping that quote, or may quote, the people.

    Attributes:
        deleted: entries such as `value.smoker` that lose the cells which only these people have.
        untraced: entries that stay, with cells whose rows are unknown.
    """

    dataset: str
    deleted: list[str]
    untraced: list[str]


@dataclass(frozen=True, slots=True)
class TaskEffect:
    """The consequence for a task that has used a dataset of these people, with the next step."""

    task: str
    name: str
    effect: Literal["continues", "stops", "finished"]
    text: str


@dataclass(frozen=True, slots=True, eq=False)
class WithdrawalPlan:
    """Everything that `withdrawing.withdraw` is going to do.

    Attributes:
        before: the list that was planned from.
        after: the list with the new people.
        versions: of all datasets when the plan was made.
        known: the positions of the given identifiers that are on the list already.
        unknown: the positions of those that are in no dataset.
        clears_cache: whether the embedding cache is deleted.
        deleted_models: the id and name of each task whose personalised or local-only models are deleted.
        samples: the probe and validation sets of this home's tasks that have, or may have, the people.
        mappings: the effects on stored column mappings.
        cleared_files: the files of the home's testnet from which the data reader's warnings are deleted.
        testnet_remains: as `OUT_OF_REACH`, for the home's testnet.
    """

    before: WithdrawalList
    after: WithdrawalList
    versions: dict[str, str]
    known: tuple[int, ...]
    unknown: tuple[int, ...]
    removals: tuple[Removal, ...]
    unreached: tuple[Unreached, ...]
    tasks: tuple[TaskEffect, ...]
    clears_cache: bool
    warnings: tuple[str, ...]
    deleted_models: tuple[tuple[str, str], ...] = ()
    samples: tuple[SampleEffect, ...] = ()
    mappings: tuple[MappingEffect, ...] = ()
    cleared_files: tuple[Path, ...] = ()
    testnet_remains: tuple[str, ...] = ()

    @property
    def people(self) -> int:
        """The number of people who are new on the list."""
        return len(self.after.people) - len(self.before.people)


@dataclass(slots=True, eq=False)
class _Dataset:
    """A stored dataset during the search. `keys` are the person keys of its rows, if it has identifiers."""

    name: str
    people: People
    unit: str
    keys: list[int] | None
    owners: Owners
    is_linked: bool = False
    matches: dict[str, RowMatch | None] = field(default_factory=dict)

    @property
    def has_people(self) -> bool:
        return self.owners.count(NOBODY) < len(self.owners)

    def shares_identifiers(self, other: "_Dataset") -> bool:
        """Equal column names do not suffice: each export may have its own pseudonyms."""
        return name_key(self.unit) == name_key(other.unit) and self.people.has_any(other.people.units)


def identifier_keys(store: DatasetStore, identifiers: Sequence[str]) -> list[int]:
    """The person keys of identifiers in any spelling that the table readers take as equal.

    Raises:
        PolicyError: one of them stands for a missing value.
    """
    if not identifiers:
        return []
    hashes = identifier_hashes(identifiers)
    if blank := [one for one, hashed in zip(identifiers, hashes, strict=True) if hashed == BLANK]:
        raise PolicyError(f"{blank[0]!r} stands for a missing value, and identifies nobody: leave it out")
    return [int(key) for key in store.person_keys(hashes)]


def plan_withdrawal(
    store: DatasetStore, context: GateContext, identifiers: Sequence[str], unit: str = ""
) -> WithdrawalPlan:
    """Find these people, and those who are on the list already, in all datasets. Raises as `DatasetStore` does.

    Args:
        store: the home's datasets.
        context: the chain's tasks.
        identifiers: one for each person.
        unit: the only column in which the identifiers mean these people; empty for every identifier column.
    """
    before, versions = withdrawals(store), dataset_versions(store)
    keys = identifier_keys(store, identifiers)
    is_known = before.contains(keys, unit)
    new = dict.fromkeys(key for key, known in zip(keys, is_known, strict=True) if not known)
    listed = replace(before, people=(*before.people, *(Person((Identifier(key, name_key(unit)),)) for key in new)))
    datasets, unreached = _load(store, listed)
    columns = {name_key(one.unit): one.unit for one in datasets if one.has_people}
    is_mixed = len(columns) > 1 and bool(new) and not unit
    listed = _with_records(store, datasets, _link(datasets, listed))

    removals, people, found = [], list(listed.people), set[int]()
    for one in (one for one in datasets if one.has_people):
        held = [versions[one.name], *map(version_of, store.copies(one.name))]
        for index in sorted(set(one.owners) - {NOBODY}):
            both = (*people[index].versions, *(version[:VERSION_DIGITS] for version in held))
            people[index] = replace(people[index], versions=tuple(dict.fromkeys(both)))
            found.add(index)
        if obstacle := _obstacle(store, one):
            unreached.append(Unreached(one.name, obstacle, is_blocked=True))
        else:
            found_by: Literal["identifier", "records"] = "records" if one.is_linked else "identifier"
            removals.append(Removal(one.name, one.unit, one.owners, found_by))
    after = replace(listed, people=tuple(people), columns=tuple(dict.fromkeys((*before.columns, *columns.values()))))
    after = replace(after, key_check=key_check(store)) if new else after
    blocked = {one.dataset for one in unreached}
    for one in (one for one in datasets if one.name not in blocked):
        if not one.has_people and after.forbids(versions[one.name]):
            unreached.append(Unreached(one.name, f"it is an earlier copy: {_replace_advice(one.name)}", True))
        elif (new or found) and (doubt := _doubt(store, one, datasets)):
            unreached.append(Unreached(one.name, doubt))
    missing = {key for index, key in enumerate(new, len(before.people)) if index not in found}
    tasks = tuple(_task_effects(store, context, removals, unreached))
    has_embeddings = any(one.people.shard and one.people.shard.preprocessing.encoder for one in datasets)
    named = [after.people[index] for index in set(after.owners(keys, unit))] if keys else after.people
    sources = {*(one.name for one in removals), *blocked}
    samples = sample_effects(store, context, [one for person in named for one in person.identifiers], sources)
    testnet = store.home.root.resolve().parent if after.people and store.home.is_in_testnet() else None
    return WithdrawalPlan(
        before,
        after,
        versions,
        known=tuple(position for position, known in enumerate(is_known) if known),
        unknown=tuple(position for position, key in enumerate(keys) if key in missing),
        removals=tuple(removals),
        unreached=tuple(one for one in unreached if one.is_blocked or new or found),
        tasks=tasks,
        clears_cache=has_embeddings and bool(new or found),
        warnings=(
            *_warnings(store, list(columns.values()) if is_mixed else [], bool(new) and not has_embeddings),
            *_unknown_tasks(store, context, removals),
        ),
        deleted_models=tuple(_deleted_models(store, context, removals, unreached)),
        samples=tuple(samples),
        mappings=tuple(_mapping_effects(datasets, removals)) if after.people else (),
        cleared_files=tuple(files_with_notes(testnet)) if testnet else (),
        testnet_remains=tuple(_testnet_remains(testnet, context)) if testnet else (),
    )


def _mapping_effects(datasets: Sequence[_Dataset], removals: Sequence[Removal]) -> Iterator[MappingEffect]:
    rewritten = {one.name for one in removals}
    for one in datasets:
        if (shard := one.people.shard) is not None and shard.answers:
            kept = without_rows(shard, [owner != NOBODY for owner in one.owners]) if one.name in rewritten else shard
            effect = MappingEffect(one.name, entry_names(orphaned_cells(shard, kept)), untraced_entries(kept))
            if effect.deleted or effect.untraced:
                yield effect


def _testnet_remains(folder: Path, context: GateContext) -> Iterator[str]:
    places = {
        "network.toml": "any schema in network.toml and genesis.json",
        "test.npz": "the global test set",
        "spare/*": "the samples in spare/",
        "_data/*": "a recipe's data in _data/",
    }
    remains = [text for pattern, text in places.items() if any(folder.glob(pattern))]
    for task in context.tasks:
        held = {
            "probe set": task.specification.probe_set != NO_BLOB,
            "validation set": task.specification.validation_set != NO_BLOB,
            "histograms": task.profile.reveals_rows,
        }
        remains += [f"the {kind} of task {task.specification.name!r}" for kind, exists in held.items() if exists]
    if remains:
        yield f"data that only deleting {folder} removes: {'; '.join(dict.fromkeys(remains))}"


def _deleted_models(
    store: DatasetStore, context: GateContext, removals: Sequence[Removal], unreached: Sequence[Unreached]
) -> Iterator[tuple[str, str]]:
    names = {*(one.name for one in removals), *(one.dataset for one in unreached if one.is_blocked)}
    for key in fitted_models(store, names):
        task = context.task(key)
        yield key, "unknown" if task is None else task.specification.name


def dataset_versions(store: DatasetStore) -> dict[str, str]:
    """The version of each dataset, by name."""
    return {name: version_of(store.path(name)) for name in store.names()}


def _load(store: DatasetStore, listed: WithdrawalList) -> tuple[list[_Dataset], list[Unreached]]:
    datasets, unreached = [], []
    for name in store.names():
        try:
            if folder := summary(store.path(name)).folder:
                command = shlex.join(("bflnode", "data", "add", name, f"folder:{folder}", "--force"))
                advice = f"delete the files there, then restart its recipes with `{command}`"
                unreached.append(Unreached(name, f"only recipes read the folder {folder}: {advice}"))
                continue
            shard = store.load(name)
            people, keys = People(shard), identified_keys(store, shard)
        except DatasetError as error:
            unreached.append(Unreached(name, f"it cannot be read ({error}): {_replace_advice(name)}"))
            continue
        rows = len(shard.train) + len(held_out(shard))
        owners = [NOBODY] * rows if keys is None else listed.owners(keys, shard.unit)
        datasets.append(_Dataset(name, people, shard.unit, keys, owners))
    return datasets, unreached


def _link(datasets: Sequence[_Dataset], listed: WithdrawalList) -> WithdrawalList:
    """Follow records into datasets without the same identifiers, and return the list with the identifiers found there.

    Only datasets with identifiers are sources, since only they know all rows of a person.
    """
    is_growing, by_identifier = True, {one.name: set(one.owners) for one in datasets}
    while is_growing:  # ends, because each repetition gives a row an owner
        is_growing = False
        for source, target in permutations(datasets, 2):
            if source.keys is None or not source.has_people or target.shares_identifiers(source):
                continue
            match = target.matches[source.name] = match_rows(source.people, source.owners, target.people)
            rows = enumerate(() if match is None else match.owners)
            # A pseudonym that two exports give to different people must not lead from one person to the next.
            settled = {NOBODY, *(() if target.keys is None else set(target.owners) - by_identifier[source.name])}
            new = {row: owner for row, owner in rows if owner not in settled and target.owners[row] == NOBODY}
            if not new:
                continue
            target.is_linked = True
            if target.keys is None:
                target.owners = [new.get(row, owner) for row, owner in enumerate(target.owners)]
                continue
            further = [(target.keys[row], owner) for row, owner in new.items()]
            listed, is_growing = listed.with_identifiers(further, target.unit), True
            for one in datasets:
                one.owners = one.owners if one.keys is None else listed.owners(one.keys, one.unit)
    return listed


def _with_records(store: DatasetStore, datasets: Sequence[_Dataset], listed: WithdrawalList) -> WithdrawalList:
    for one in datasets:
        if one.has_people and one.keys is not None and one.people.shard is not None:
            listed = with_records(listed, store.person_keys, one.people.shard, one.keys)
    return listed


def _obstacle(store: DatasetStore, dataset: _Dataset) -> str:
    """Why a dataset that holds the people cannot be rewritten; empty if it can."""
    assert dataset.people.shard is not None, "it has rows"
    if not store.owns(dataset.name):
        return f"the node never changes {store.path(dataset.name).resolve()}: replace that file by one without them"
    if NOBODY not in dataset.owners[: len(dataset.people.shard.train)]:
        return f"no training row would remain: run `bflnode data remove {dataset.name}`"
    return ""


def _doubt(store: DatasetStore, dataset: _Dataset, datasets: Sequence[_Dataset]) -> str:
    """Why a dataset may hold the people afterwards; empty if it does not."""
    sources = [one for one in datasets if one.keys is not None and one.has_people]
    if sources and store.policy(dataset.name).budget not in {store.policy(one.name).budget for one in sources}:
        return ""  # the owner has declared it disjoint
    alike = [one for one in sources if one is not dataset and dataset.shares_identifiers(one)]
    if other := next((one for one in alike if is_renumbered(one.people, dataset.people)), None):
        return (
            f"its column {dataset.unit} and that of dataset {other.name} give the same identifiers to different "
            "people: add one of them again with `--force` and another column name, then withdraw with --unit"
        )
    matches = [match for match in dataset.matches.values() if match is not None]
    if any(not match.ambiguous and not match.unmatched for match in matches):
        return ""
    if dataset.keys is not None:
        searched = {owner for one in (dataset, *alike) for owner in one.owners}
        if all(searched.issuperset(one.owners) for one in sources):
            return ""
        option = f"--unit {shlex.quote(dataset.unit)}"
        return f"it has other identifiers in {dataset.unit}: if it holds these people, withdraw those with {option}"
    reason = "it has no identifiers"
    if best := min(matches, key=lambda match: match.ambiguous + match.unmatched, default=None):
        reason += f", and {best.ambiguous + best.unmatched} of its rows cannot be attributed to one person"
    return (
        f"{reason}: if it holds them, repeat its `data add` command with `--force --unit COLUMN`, or run "
        f"`bflnode data remove {dataset.name}`"
    )


def _replace_advice(name: str) -> str:
    return f"repeat its `data add` command with `--force`, or run `bflnode data remove {name}`"


def _task_effects(
    store: DatasetStore, context: GateContext, removals: Sequence[Removal], unreached: Sequence[Unreached]
) -> Iterator[TaskEffect]:
    blocked = {one.dataset for one in unreached if one.is_blocked}
    names = {one.name for one in removals} | blocked
    for task in context.tasks:
        data, entries = used_data(store, task), store.ledger.entries(task.key)
        used = {entry.dataset for entry in entries if entry.event in RELEASES}
        used.update(filter(data.may_be, names))
        if not used & names:
            continue
        name, is_running = task.specification.name, task.is_open and (task.takes_part or task.participant is None)
        if is_running and task.profile.pins_data:
            text = "stops at this site, because the next sum without noise would differ by exactly these people"
            text += ", and cannot go on without this site once its cohort is fixed" if task.profile.pins_cohort else ""
            yield TaskEffect(task.key, name, "stops", f"{text}: run `bflnode task leave {task.key[:12]}`")
        elif is_running and used & blocked:
            yield TaskEffect(task.key, name, "stops", "stops at this site until its dataset is replaced")
        elif is_running:
            text = "goes on without these people"
            if task.profile.needs_code_approval:
                text += "; the recipe restarts with an empty state, but its old state and logs stay in data/recipes/"
            if not task.is_private:
                text += "; it has no noise, so comparing its models before and after can expose them"
            yield TaskEffect(task.key, name, "continues", text)
        elif (sent := sent_without_noise(task, entries)).allows_differencing:
            outputs = "sums" if task.profile.pins_data else "models"
            text = (
                f"{'has' if sent is Sent.UPDATES else 'may have'} {outputs} without noise that "
                f"{'include' if data.dataset else 'may include'} these people, so "
                "later results without noise can expose them (differencing). The node refuses later exact analyses of "
                "these rows: use tasks with an epsilon, or accept the risk with "
                "`bflnode task approve TASK --exact --allow changed-data`"
            )
            yield TaskEffect(task.key, name, "finished", text)


def _warnings(store: DatasetStore, columns: Sequence[str], may_have_cached: bool) -> Iterator[str]:
    if columns:
        yield (
            f"the identifiers occur in the columns {' and '.join(columns)}. If these number different people, give "
            "--unit with the right column"
        )
    if may_have_cached and store.former_names() and cache_size_bytes():
        yield "if a former dataset had embeddings of these people, delete them with `bflnode encoder clear-cache`"


def _unknown_tasks(store: DatasetStore, context: GateContext, removals: Sequence[Removal]) -> Iterator[str]:
    names, known = {one.name for one in removals}, {NO_TASK.hex(), *(task.key for task in context.tasks)}
    used = {one.task for one in store.ledger.entries() if one.event in RELEASES and one.dataset in names}
    if unknown := sorted(key[:12] for key in used - known):
        yield (
            f"the chain cannot be read or is behind, so the effect on these tasks is not shown: {', '.join(unknown)}. "
            "Those on sums without noise stop at this site"
        )
    if names and may_lack_tasks(store.home):
        yield (
            "this home was restored or rebuilt and may not have caught up with the chain, so earlier tasks can be "
            "missing here. If one had no noise, later results without noise can expose these people (differencing)"
        )
