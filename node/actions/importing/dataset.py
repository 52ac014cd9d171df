"""Imports a dataset into an existing home."""

import re
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from bflnode.fl.data.folder_dataset import FolderDataset
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.readers.reading import SharedRead
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.export_changes import ExportChanges
from bflnode.node.actions.datasets import dataset_file, open_datasets
from bflnode.node.actions.errors import ArgumentError, OperationError
from bflnode.node.actions.schema_version import with_home_version
from bflnode.node.actions.task_defaults import genesis_schema
from bflnode.node.config.dataset_names import NAME_PATTERN
from bflnode.node.config.home import Home
from bflnode.node.ingest.dataset_choice import choice_note
from bflnode.node.ingest.datasets import IMAGES, TABLE
from bflnode.node.ingest.offers import NoDictionaryError, with_offered_columns
from bflnode.node.ingest.replacement import Replacement
from bflnode.node.ingest.source import DataSource, own_folder
from bflnode.node.owner.audit_report import policy_json
from bflnode.node.owner.import_changes import ImportComparison
from bflnode.node.owner.importing import source_people, store_dataset, with_inherited_unit
from bflnode.node.owner.inheritance import RelatedDatasets
from bflnode.node.privacy.datasets.image_sources import remember_source
from bflnode.node.privacy.datasets.offered_columns import load_offers, withheld_columns
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_checks import withdrawn_rows
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.policy import Policy
from bflnode.storage.durable import is_regular_file

from .new_budget import earlier_export
from .sources import read_dataset, stored_table, task_inputs


@dataclass(frozen=True, slots=True, kw_only=True)
class NewDataset:
    """The owner's description of an import.

    Attributes:
        name: the dataset's.
        source: the data, and how to read it.
        stored: a dataset of the home to register as a table. The source then only chooses the columns.
        task: the number, name or id prefix of a task that gives the classes, preprocessing and schema.
        encoder: the pretrained encoder whose embeddings are stored, for a task that is not published yet.
        policy: before inheritance; by default the stored policy of that name.
        chosen: the policy fields that the owner has just set, which inheritance leaves alone.
        replaces: whether it may replace a dataset of the same name.
        keeps_dictionary: whether a replaced table's dictionary overrides the source's schema, which is only a default.
        new_persons: whether to leave out the persons of other budgets. A new name then gets a budget of its own.
        confirms_loss: whether the owner confirms that the exports which a restored home lacks are gone.
        confirmed: the names of the changes that the owner confirms; see `import_changes`.
    """

    name: str
    source: DataSource
    stored: str | None = None
    task: str = ""
    encoder: str = ""
    policy: Policy | None = None
    chosen: Collection[str] = ()
    replaces: bool = False
    keeps_dictionary: bool = False
    new_persons: bool = False
    confirms_loss: bool = False
    confirmed: Collection[str] = ()


@dataclass(frozen=True, slots=True)
class Imported:
    """A stored dataset. `StoredDataset` describes the fields that it shares.

    Attributes:
        path: its file.
        policy: as `data policy --json` shows it.
        note: sentences on the privacy budgets, and on the dataset that tasks use by default; may be empty.
        changes: the comparison with the table that it replaced, if any.
    """

    path: Path
    policy: dict[str, Any]
    note: str
    withdrawn_rows: int
    inherited: dict[str, list[str]]
    warnings: tuple[str, ...]
    changes: ExportChanges | None = None
    used_persons: int = 0


def import_dataset(
    home: Home, new: NewDataset, *, progress: Progress = silent, ask: Callable[[str], bool] | None = None
) -> Imported:
    """Read, preprocess and store a dataset. The node may be running.

    Args:
        home: an initialised home.
        new: the dataset.
        progress: of reading.
        ask: whether it holds people of the named dataset, where the node cannot tell; None to warn instead.

    Raises:
        ArgumentError: the description contradicts itself.
        HomeError: the data cannot be read or does not fit the task, a policy forbids the import, or it makes
            changes that are not confirmed.
    """
    _check_arguments(new)
    path = dataset_file(home.require(), new.name)
    if is_regular_file(path) and not new.replaces:
        raise OperationError(f"dataset {new.name} already exists: choose another name, or give --force")
    try:
        return _import(home, replace(new, source=_with_schema_version(home, new.source)), path, progress, ask)
    except NoDictionaryError as error:
        raise ArgumentError(str(error)) from error
    except (DatasetError, UnknownArchitecture) as error:
        raise OperationError(str(error)) from error


def check_choices(name: str, task: str, encoder: str, *, has_classes: bool) -> None:
    """The checks that need neither home nor source, for a front end to make first; raises `ArgumentError`."""
    if not re.fullmatch(NAME_PATTERN, name):
        raise ArgumentError(f"{name!r} is not a valid dataset name: use letters, digits, dots and dashes")
    if task and has_classes:
        raise ArgumentError("give --classes or --task, not both.")
    if task and encoder:
        raise ArgumentError("give --encoder or --task, not both: a task names its encoder.")


def _check_arguments(new: NewDataset) -> None:
    source = new.source
    check_choices(new.name, new.task, new.encoder, has_classes=source.class_names is not None)
    if (source.data is None) == (new.stored is None):
        raise ArgumentError("give either data to read or a stored dataset.")
    if new.task and (source.columns or source.exclude):
        raise ArgumentError("--task takes that task's columns: give --columns and --exclude with --schema.")
    if source._input_shape and (new.task or new.encoder):
        raise ArgumentError(f"leave out --input-shape: the {'task' if new.task else 'encoder'} sets the image size.")
    if source._input_shape and (source.data is None or source.data[0] != IMAGES):
        raise ArgumentError("--input-shape applies only to a folder or archive of image files: leave it out.")


def _with_schema_version(home: Home, source: DataSource) -> DataSource:
    if (schema := source.table.schema) is None:
        return source
    return replace(source, table=replace(source.table, schema=with_home_version(home, schema)))


def _with_genesis_schema(home: Home, source: DataSource) -> DataSource:
    """A table that still has neither a schema nor an outcome is read for the founding task."""
    is_table = source.data is not None and source.data[0] == TABLE and not source.text
    if not is_table or source.table.schema or source.table.target or (schema := genesis_schema(home)) is None:
        return source
    return replace(source, table=replace(source.table, schema=schema, schema_file=home.genesis_file))


def _import(home: Home, new: NewDataset, path: Path, progress: Progress, ask: Callable[[str], bool] | None) -> Imported:
    store, context, warnings = open_datasets(home)
    store.record_offers()
    name, policy = new.name, new.policy or store.policy(new.name)
    relatives, earlier = RelatedDatasets(Gate(store), context), ""
    if new.new_persons and name not in relatives.holders and "budget" not in new.chosen:
        policy = policy.model_copy(update={"budget": name})
    if new.new_persons and not path.exists() and (earlier := earlier_export(store, relatives, new.source)):
        warnings.append(f"the file is read as the next export of dataset {earlier}, with its columns and mapping")
    replacement = Replacement(earlier or name, store.path(earlier) if earlier else path, new.source, policy.unit)
    source, replaced = replacement.source, replacement.replaced
    is_chosen = source.table.schema is not None and not new.keeps_dictionary
    if new.stored is None and not new.task:
        source = replacement.with_stored_schema(source)
        recorded = _recorded_offer(store, name, source)
        withheld = withheld_columns(home, name, source.table.schema)
        source, unoffered = with_offered_columns(
            source, replaced, is_chosen=is_chosen, recorded=recorded, withheld=withheld
        )
        source = _with_genesis_schema(home, source)
        warnings += unoffered
    task, is_private = task_inputs(home, new.task) if new.task else (None, False)
    folder = None if new.encoder else own_folder(source, [task] if task else [])
    table = replace(source.table, shared_read=SharedRead(progress), withdrawn_rows=partial(withdrawn_rows, store))
    source = replace(source, table=table)
    people = source_people(relatives, name, source)
    source, inherited = with_inherited_unit(relatives, name, source, people)

    dataset: Shard | FolderDataset
    if folder is not None:
        dataset = folder
    elif new.stored is not None:
        dataset, lacking = stored_table(store, new.stored, source)
        warnings += lacking
    else:
        with replacement.explaining():
            dataset = read_dataset(home, source, task, new.encoder, replaced, progress)
        warnings += replacement.warnings(dataset)
        if not (new.task or new.encoder or is_chosen):
            warnings += replacement.changed_inputs(dataset)
        _refuse_withheld_columns(home, name, dataset, replaced)

    warnings += [] if earlier else _ended_registration(name, replaced, dataset)
    if context.limit and policy.privacy == "default" and _needs_protection(dataset, replaced, is_private):
        policy = policy.model_copy(update={"privacy": "required"})
    comparison = ImportComparison(store, name, replacement, new.confirmed)
    stored = store_dataset(
        store,
        context,
        name,
        dataset,
        policy=policy,
        chosen=new.chosen,
        people=people,
        ask=ask,
        new_persons=new.new_persons,
        confirms_loss=new.confirms_loss,
        comparison=comparison,
    )
    remember_source(store, name, source)
    for other, fields in stored.inherited.items():
        inherited.setdefault(other, []).extend(fields)
    return Imported(
        path=path,
        policy=policy_json(Gate(store), context, name),
        note=" ".join(filter(None, (*stored.notes, "" if folder else _choice_note(store, name)))),
        withdrawn_rows=stored.withdrawn_rows,
        inherited=inherited,
        warnings=(*warnings, *stored.warnings),
        changes=None if new.stored or earlier else comparison.table_changes(stored.shard),
        used_persons=stored.used_persons,
    )


def _choice_note(store: DatasetStore, name: str) -> str:
    paths = {one: store.path(one) for one in store.by_preference()}
    return choice_note(name, paths, budgets={one: store.policy(one).budget for one in paths})


def _recorded_offer(store: DatasetStore, name: str, source: DataSource) -> set[str]:
    """The offer of this name. After a restore, a new name may stand for any missing table of the same dictionary."""
    offers, schema = load_offers(store.home), source.table.schema
    if name in offers or schema is None:
        return set(offers.get(name, ()))
    columns = {column.name for column in schema.columns}
    missing = [set(offer) for other, offer in offers.items() if other not in store.names() and columns >= set(offer)]
    return set().union(*missing)


def _refuse_withheld_columns(home: Home, name: str, dataset: Shard, replaced: Shard | None) -> None:
    """Rows that are encoded for one schema cannot omit a column, so they must not add one that the tables withhold."""
    if dataset.is_table or not dataset.schema:
        return
    if added := withheld_columns(home, name, None) & (_column_names(dataset) - _column_names(replaced)):
        raise OperationError(
            f"dataset {name} would hold {', '.join(sorted(added))}, which your tables withhold: import it with a "
            "schema that lacks those columns, or first offer them in a table with `bflnode data add NAME FILE --schema "
            f"{home.dictionary_file} --columns NAME,NAME`"
        )


def _column_names(dataset: Shard | None) -> set[str]:
    if dataset is None or not dataset.schema:
        return set()
    schema = Schema.from_bytes(dataset.schema)
    return {schema.target, *(column.name for column in schema.columns)}


def _needs_protection(dataset: Shard | FolderDataset, replaced: Shard | None, is_private: bool) -> bool:
    """Whether the policy must require differential privacy explicitly: only a schema protects a dataset by default."""
    was_table = replaced is not None and bool(replaced.schema)
    if isinstance(dataset, FolderDataset):
        return is_private or was_table
    return not dataset.schema and (is_private or (was_table and bool(dataset.preprocessing)))


def _ended_registration(name: str, before: Shard | None, now: Shard | FolderDataset) -> list[str]:
    """The warning if other data replaces a registered table."""
    if before is None or not before.is_table or (isinstance(now, Shard) and now.is_table):
        return []
    is_encoded = isinstance(now, Shard) and bool(now.schema)
    effect = "its rows are encoded for one schema, so tasks with other columns" if is_encoded else "tasks on tables"
    return [
        f"dataset {name} is no longer a registered table: {effect} cannot use it. To register it again, run "
        f"`bflnode data add {name} FILE --schema DICTIONARY --force` with its earlier --columns or --exclude"
    ]
