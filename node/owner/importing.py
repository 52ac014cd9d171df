"""The privacy rules of an import: inherited restrictions, withdrawals and warnings about earlier releases."""

import shlex
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace

from bflnode.fl.data.folder_dataset import FolderDataset
from bflnode.fl.data.samples import DatasetError, Shard, load_shard
from bflnode.fl.linkage.people import People
from bflnode.fl.tables.views.content import has_same_rows
from bflnode.fl.tables.views.keys import NO_IDENTIFIER_WARNING
from bflnode.node.ingest.datasets import summary
from bflnode.node.ingest.source import DataSource
from bflnode.node.models.pending_personalisation import load_pending, tasks_with_pending_files
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.fitted_models import fitted_persons, kept_model_warnings
from bflnode.node.privacy.datasets.lost_exports import confirm_lost, lost_exports, record_earlier_forms
from bflnode.node.privacy.datasets.people import file_people
from bflnode.node.privacy.datasets.sent_data import sent_without_noise
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.datasets.table_content import with_view_digest
from bflnode.node.privacy.datasets.used_data import DataStatus, used_data
from bflnode.node.privacy.datasets.withdrawal import check_numbering, require_identifiers
from bflnode.node.privacy.datasets.withdrawal_checks import Filtered
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event
from bflnode.node.privacy.policy import Policy, PolicyError
from bflnode.storage.durable import is_regular_file

from .budget_notes import budget_warnings, left_out_warning, recovery_note, separate_budget_note
from .grown_data import growth_warnings
from .import_changes import ImportComparison
from .inheritance import RelatedDatasets
from .privacy_faults import changed_unit


@dataclass(frozen=True, slots=True)
class StoredDataset:
    """The outcome of `store_dataset`.

    Attributes:
        shard: the content as stored; None for a folder.
        withdrawn_rows: the number of rows left out because their people have withdrawn.
        inherited: by the name of another dataset, the policy fields that were taken from it.
        warnings: for the owner, each with its next step.
        used_persons: the number of persons left out because another budget has used them.
        notes: further sentences for the owner, about the privacy budgets.
    """

    shard: Shard | None
    withdrawn_rows: int
    inherited: dict[str, list[str]]
    warnings: tuple[str, ...]
    used_persons: int = 0
    notes: tuple[str, ...] = ()


def store_dataset(
    store: DatasetStore,
    context: GateContext,
    name: str,
    dataset: Shard | FolderDataset,
    *,
    policy: Policy | None = None,
    chosen: Collection[str] = (),
    people: People | None = None,
    is_private: bool = False,
    ask: Callable[[str], bool] | None = None,
    new_persons: bool = False,
    confirms_loss: bool = False,
    comparison: ImportComparison | None = None,
) -> StoredDataset:
    """Store or replace a dataset that has been read. `data add` and both forms of `init` end here.

    Args:
        store: the home's datasets.
        context: the chain and the settings.
        name: the dataset's.
        dataset: its content.
        policy: its policy before inheritance; by default the stored policy of that name.
        chosen: the policy fields that the owner has just set, which inheritance leaves alone.
        people: the `source_people`, to find datasets of the same people by columns that are not stored.
        is_private: whether a private task will use it, so that it gets the keyed split at once.
        ask: whether it holds people of the named dataset, where the node cannot tell; None to warn instead.
        new_persons: whether to leave out the persons whom another budget has used.
        confirms_loss: the owner confirms that the `lost_exports` are gone, and that this is a current export.
        comparison: with what the site had, unless the home is new.

    Raises:
        DatasetError: a policy or a withdrawal forbids the import.
        UnconfirmedChangesError: the comparison stops it.
    """
    gate, people, before = Gate(store), people or People(), pinned_table(store, context, name)
    policy, lost = policy or store.policy(name), lost_exports(store, context)
    if isinstance(dataset, FolderDataset):
        store.check_folder(dataset)
    else:
        people = replace(people, shard=store.comparable(dataset))
        require_identifiers(store, people)
    _check_budget_options(store, people, policy, new_persons=new_persons, confirms_loss=confirms_loss)
    result = RelatedDatasets(gate, context).inherit(name, people, policy, chosen, ask, new_persons=new_persons)
    replaced = store.version(name) if is_regular_file(store.path(name)) else ""
    earlier_persons = fitted_persons(store, name)
    shard, withdrawn_rows, used_persons, warnings = None, 0, 0, result.warnings
    if comparison is not None:
        warnings += comparison.require_confirmation(people, result.policy.budget)
    if isinstance(dataset, FolderDataset):
        store.add_folder(name, dataset, result.policy)
    else:
        is_private = is_private or result.policy.privacy == "required"
        numbering = check_numbering(store, people, result.policy.budget)
        saved = store.save(
            name,
            dataset,
            result.policy,
            is_private=is_private,
            source=people.table,
            pinned=_pinned_versions(store, context),
            new_persons=new_persons,
        )
        shard, withdrawn_rows, used_persons = saved.shard, saved.rows, saved.used_persons
        if lost:
            record_earlier_forms(store, context, name, dataset, is_private=is_private)
        if confirms_loss:
            confirm_lost(store, context, dataset)
        warnings += [left_out_warning(store, name, used_persons)] if new_persons else []
        warnings += budget_warnings(store, context, name)
        warnings += filter(None, [saved.warning, *numbering.warnings(name, saved)])
        warnings += _earlier_form_warnings(name, dataset, saved)
    warnings += RelatedDatasets(gate, context).weaker_datasets(name, people)  # a new object, which sees the new dataset
    warnings += exact_sums_warnings(gate, context, name, before)
    warnings += growth_warnings(gate, context, name) if shard is not None else ()
    warnings += (f"{one.text}: {one.advice}" for one in changed_unit(gate, name))
    if replaced and (shard is None or replaced != store.version(name)):
        warnings += kept_model_warnings(store, name, earlier_persons)
    warnings += key_warnings(shard)
    recovered = recovery_note(lost, lost_exports(store, context) if lost else [], is_confirmed=confirms_loss)
    notes = tuple(filter(None, (recovered, separate_budget_note(store, name))))
    return StoredDataset(shard, withdrawn_rows, result.inherited, tuple(warnings), used_persons, notes)


def _check_budget_options(
    store: DatasetStore, new: People, policy: Policy, *, new_persons: bool, confirms_loss: bool
) -> None:
    if new_persons and not len(new.units):
        raise PolicyError("--new-persons needs an identifier for each person: give --unit COLUMN")
    if confirms_loss and new.shard is None:
        raise PolicyError("the node cannot read the persons of a folder dataset: give --confirm-lost with other data")
    if confirms_loss and policy.budget not in ("", *store.used_persons.used_budgets()):
        raise PolicyError(
            "--confirm-lost counts all these persons as used, so they cannot start a new budget: give it with the name "
            "of a dataset that tasks have used, and --force"
        )


def _pinned_versions(store: DatasetStore, context: GateContext) -> set[str]:
    """The dataset versions that open tasks, tasks with exact sums and pending personalisations depend on."""
    tasks = {task.key for task in context.tasks if task.is_open or task.profile.pins_data}
    pending = (load_pending(store.home, task) for task in tasks_with_pending_files(store.home))
    used = {one.version for one in store.ledger.entries() if one.task in tasks and one.version}
    return used | {one.version for one in pending if one is not None}


def _earlier_form_warnings(name: str, given: Shard, saved: Filtered) -> list[str]:
    """The consequences of storing a table in the form of version 0.8, which a pinned version requires."""
    if given.text_column and not saved.shard.text_column:
        return [
            f"dataset {name} is stored as version 0.8 stored it, because a task depends on that content, so it does "
            f"not record its text column. Predict with --text {shlex.quote(given.text_column)}, or add the dataset "
            "again after the task and its personalisation have ended"
        ]
    if given.train.mapped_cells is None or saved.shard.train.mapped_cells is not None:
        return []
    quotes = "may quote people who have withdrawn, and " if saved.rows else ""
    return [
        f"dataset {name} is stored as version 0.8 stored it, because a task depends on that content. Its column "
        f"mapping {quotes}has no counts of persons, so exported global models keep only its short codes. Unless the "
        "task has exact sums, add the dataset again after the task and its personalisation have ended"
    ]


def source_people(relatives: RelatedDatasets, name: str, source: DataSource) -> People:
    """The `file_people` of an import. Its table is read only if there is a dataset to compare it with."""
    kind, path = source.data or ("", None)
    return file_people(kind, path, source.table, source.labels.table) if relatives.others(name) else People(path=path)


def with_inherited_unit(
    relatives: RelatedDatasets, name: str, source: DataSource, people: People
) -> tuple[DataSource, dict[str, list[str]]]:
    """A source that has no privacy unit, with that of a dataset whose identifier column it has, and its origin."""
    if _has_unit(source, people) or (found := relatives.unit_for(name, people)) is None:
        return source, {}
    other, unit = found
    return _with_unit(source, unit), {other: ["unit"]}


def _has_unit(source: DataSource, people: People) -> bool:
    """Whether an option or the column mapping names the privacy unit of a source."""
    return bool(source.table.unit or source.labels.unit or (people.table and people.table.unit))


def _with_unit(source: DataSource, unit: str) -> DataSource:
    """A source with this column of its table, or of its labels table, as the privacy unit."""
    if source.labels.table is not None:
        return replace(source, labels=replace(source.labels, unit=unit))
    return replace(source, table=replace(source.table, unit=unit))


def pinned_table(store: DatasetStore, context: GateContext, name: str) -> Shard | None:
    """Before a replacement: the registered table of that name, if any task pins its data."""
    with suppress(DatasetError):
        if any(task.profile.pins_data for task in context.tasks) and summary(store.path(name)).is_table:
            return load_shard(store.path(name))
    return None


def exact_sums_warnings(gate: Gate, context: GateContext, name: str, before: Shard | None = None) -> list[str]:
    """After a replacement: the tasks that have exact sums of the earlier content, which show any change.

    `before` is the `pinned_table`. If only its offered columns have changed, no finished task is affected.
    """
    version, warnings = version_of(gate.store.path(name)), []
    now = None if before is None else pinned_table(gate.store, context, name)
    is_unchanged = before is not None and now is not None and has_same_rows(before, now)
    for task in context.tasks:
        if not task.profile.pins_data:
            continue
        entries = gate.ledger.entries(task.key)
        has_sums = sent_without_noise(task, entries).allows_differencing
        is_running = task.is_open and (task.takes_part or task.participant is None)
        if not (has_sums or is_running):
            continue
        uses = [one for one in entries if one.event in (Event.REGISTRATION, Event.MODEL)]
        is_recorded = any(one.dataset == name and one.version not in ("", version) for one in uses)
        if not (is_recorded or _may_have_used_other_content(gate.store, task, name)):
            continue
        verb = ("has" if is_recorded else "may have") if has_sums else "is registered for"
        text = f"task {task.specification.name!r} ({task.key[:12]}) {verb} sums without noise of the earlier data"
        if task.is_open:
            with suppress(DatasetError):
                entry = with_view_digest(gate.store, task, gate.store.describe(Event.MODEL, name))
                if is_recorded and all(map(entry.has_data_of, uses)):
                    continue
            warnings.append(
                f"{text}, and their difference from new sums would expose the changed rows. This node sends it no "
                f"more: run `bflnode task leave {task.key[:12]}`"
            )
        elif not is_unchanged:
            warnings.append(f"{text}: a later task without noise can expose the changed rows by the difference")
    return warnings


def _may_have_used_other_content(store: DatasetStore, task: TaskView, name: str) -> bool:
    """Whether a task that the ledger lacks may have used an earlier version of a dataset."""
    used = used_data(store, task)
    if used.is_recorded or not used.may_be(name) or used.status is DataStatus.SAME:
        return False
    return bool(used.dataset) or not store.misfit(name, task.specification, task.terms)


def key_warnings(shard: Shard | None) -> list[str]:
    """The warning for a table without identifiers."""
    return [NO_IDENTIFIER_WARNING] if shard is not None and shard.is_table and not shard.unit else []
