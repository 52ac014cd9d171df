"""The verbs about this node's own data: `data add`, `list`, `remove`. Data never leave the home."""

import re
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.commands.console.advice import with_home
from bflnode.node.commands.console.options import (
    CommandError,
    examples,
    local_options,
    reading,
    require_options_after_verb,
)
from bflnode.node.commands.console.output import emit, facts, printable, size_text, table
from bflnode.node.config.dataset_names import FIRST, NAME_PATTERN

from .approval import open_gate
from .data_inheritance import (
    ask_same_people,
    exact_sums_warnings,
    has_terminal,
    pinned_table,
    source_people,
    with_inherited_unit,
)
from .data_policy import (
    POLICY_OPTIONS,
    changed_policy,
    chosen_fields,
    policy_facts,
    policy_options,
    print_warnings,
    recipe_hint,
    unprotected_hint,
)
from .data_source import class_list, parse_source, read_dataset, source_options, task_inputs
from .data_tables import STORED, key_warnings, offer_options, pop_offer, stored_table, table_json, with_offer

if TYPE_CHECKING:
    from bflnode.fl.data.samples import Shard
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.data.datasets import DataSets, Summary
    from bflnode.node.privacy.context import Context
    from bflnode.node.privacy.datasets.store import DatasetStore


@click.group(
    invoke_without_command=True,
    epilog=examples("bflnode data", "bflnode data add photos ~/photos --classes cat,dog", "bflnode data remove photos"),
)
@local_options
@click.pass_context
def data(context: click.Context, home: "Home", as_json: bool) -> None:
    """Manage this node's datasets and their privacy policies.

    Without a subcommand, lists the datasets. Unless you choose a dataset for a task, the node uses the first one that
    fits the task and whose policy allows it.
    """
    if context.invoked_subcommand is None:
        _list_data(home, as_json)
    else:
        require_options_after_verb(context)


@data.command("list", epilog=examples("bflnode data list", "bflnode data list --json"))
@local_options
def data_list(home: "Home", as_json: bool) -> None:
    """List this node's datasets.

    Shows each dataset's shape, classes, samples, policy and privacy budget.
    """
    _list_data(home, as_json)


def _list_data(home: "Home", as_json: bool) -> None:
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.data.datasets import summary
    from bflnode.node.privacy.owner.report import policy_json

    sets = data_sets(home)
    with reading(home) as reader:
        status = reader.status()
        opened = open_gate(home, reader, is_writing=False) if "approval" in status else None
    rows = []
    for path in sets.files():
        if not path.is_file():
            continue
        row: dict[str, Any] = {"name": _name_of(home, path), "path": str(path), "size_bytes": path.stat().st_size}
        row["policy"] = opened and policy_json(*opened, row["name"])
        row["privacy"] = status.get("separate_budgets", {}).get(_budget_of(row), status["privacy"])
        try:
            rows.append({**row, **_summary_json(summary(path), path), "fault": None})
        except DatasetError as error:
            unknown = dict.fromkeys(("input_shape", "encoder", "intensity", "folder", "table"))
            rows.append({**row, **unknown, "class_names": [], "train": 0, "test": 0, "fault": str(error)})
    emit(rows, as_json, _render_list)


def _budget_of(row: dict[str, Any]) -> str:
    return str(row["policy"]["budget"]) if row["policy"] else ""


def _content_cells(row: dict[str, Any]) -> tuple[object, ...]:
    if row["folder"]:
        return ("folder", "-", "-", "-", "-")
    if row["table"]:
        return ("table", "-", row["train"], row["test"], size_text(row["size_bytes"]))
    shape = "x".join(map(str, row["input_shape"] or ())) or "unreadable"
    return (shape, len(row["class_names"]), row["train"], row["test"], size_text(row["size_bytes"]))


def _preparation_facts(row: dict[str, Any]) -> list[tuple[str, str]]:
    encoder, intensity = row["encoder"], row["intensity"]
    empty = row["table"]["empty_columns"] if row["table"] else []
    texts = {
        "folder": row["folder"] and f"{row['folder']}, read only by recipes",
        "offers": row["table"] and class_list([one for one in row["table"]["columns"] if one not in empty]),
        "lacks": empty and f"{class_list(empty)} (empty in all rows)",
        "encoder": encoder and f"{encoder['name']} ({encoder['digest'][:12]})",
        "intensity": intensity and f"{intensity[0]:g} to {intensity[1]:g}",
    }
    return [(name, text) for name, text in texts.items() if text]


def _render_list(rows: list[dict[str, Any]]) -> None:
    from bflnode.node.privacy.guarantee import budget_text

    table(
        ["name", "shape", "classes", "training samples", "test samples", "size", "privacy required", "budget"],
        [
            (
                row["name"],
                *_content_cells(row),
                row["policy"] and row["policy"]["requires_privacy"],
                _budget_of(row) or "shared",
            )
            for row in rows
        ],
        empty=with_home("this node has no data: add some with `bflnode data add`"),
    )
    for row in rows:
        if preparation := _preparation_facts(row):
            click.echo(printable(f"{row['name']}: {', '.join(' '.join(fact) for fact in preparation)}"))
    for name, budget in {_budget_of(row): row["privacy"] for row in rows if row["privacy"]}.items():
        click.echo(with_home(f"Privacy budget ({name or 'shared'}): {budget_text(budget)}."))


@data.command(
    "add",
    epilog=examples(
        "bflnode data add patients export.csv --schema dictionary.toml --unit patient_id --exclude postcode",
        "bflnode data add patients next-export.csv --force",
        "bflnode data add patients dataset:shard",
        "bflnode data add photos ~/photos --task pets",
        "bflnode data add scans ~/scans --labels labels.csv --target finding --unit patient_id",
        "bflnode data add tickets tickets.csv --task intents --text message --target intent",
        "bflnode data add volumes folder:/srv/volumes",
        "bflnode data add letters letters.npz",
        "bflnode data add shard patients.csv --force",
        "bflnode data add patients table:patients.csv --schema schema.toml",
        "bflnode data add march visits.csv --unit patient_id --disjoint",
        "bflnode data add clothes fashion-mnist --json",
    ),
)
@click.argument("name")
@click.argument("source", metavar="FILE|FOLDER|KIND")
@click.option(
    "--classes",
    metavar="NAME,NAME",
    help="All class names of the task, in the task's order; needed if your data lacks some classes.",
)
@click.option(
    "--task",
    default="",
    metavar="TASK",
    help="Take the classes, image size, intensity range, encoder and table schema from this task "
    "(number, name or id prefix).",
)
@click.option(
    "--encoder",
    default="",
    metavar="NAME",
    help="Store the embeddings of this pretrained encoder (see `bflnode encoder list`), for a task that is not "
    "published yet.",
)
@source_options
@offer_options
@policy_options
@click.option("--force", is_flag=True, help="Replace an existing dataset of the same name.")
@local_options
def data_add(
    name: str, source: str, classes: str | None, task: str, force: bool, home: "Home", as_json: bool, **table: Any
) -> None:
    """Import a dataset and preprocess it for training.

    The source is an .npz file with arrays x and y, a folder or archive with one image folder per class, a table, or a
    dataset kind such as digits or mnist:FOLDER. With automatic approval, a running node then registers for the tasks
    that the dataset fits. folder:PATH registers a folder in any format for recipes: it is neither read nor copied.

    With a data dictionary as --schema, a table is registered once for all tasks: the node derives each task's view by
    itself. dataset:NAME registers a table from a stored dataset, and keeps its train/test split.

    The dataset inherits the privacy unit and the restrictions of every dataset that holds some of the same people.
    """
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.data.text_flags import stored_text_warnings
    from bflnode.fl.models.architectures import UnknownArchitecture
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.data.dataset_choice import choice_note
    from bflnode.node.data.datasets import IMAGES, TABLE, kind_and_place, summary
    from bflnode.node.data.ingest import own_folder
    from bflnode.node.privacy.datasets.withdrawal import require_identifiers
    from bflnode.node.privacy.gate import Gate
    from bflnode.node.privacy.owner.inheritance import Relatives
    from bflnode.node.privacy.owner.report import policy_json

    if not re.fullmatch(NAME_PATTERN, name):
        fault = f"{name!r} is not a valid dataset name: use letters, digits, dots and dashes"
        raise click.BadParameter(fault, param_hint="NAME")
    if classes is not None and task:
        raise click.UsageError("give --classes or --task, not both.")
    encoder, offer = table.pop("encoder", ""), pop_offer(table)
    if encoder and task:
        raise click.UsageError("give --encoder or --task, not both: a task names its encoder.")
    target = _file_of(home.require(), name)
    if target.exists() and not force:
        raise CommandError(f"dataset {name} already exists: choose another name, or give --force")
    given = {option: table.pop(option) for option in POLICY_OPTIONS if option in table}
    policy = changed_policy(home, name, **given)
    store, context = open_store(home)
    relatives, ask = Relatives(Gate(store), context), ask_same_people if has_terminal() and not as_json else None
    is_stored, shard, before = source.startswith(STORED), None, pinned_table(store, context, name)
    if is_stored and (classes or task or encoder or any(table.values())):
        raise click.UsageError(f"{STORED}NAME is already mapped: give only --columns, --exclude and policy options.")
    try:
        place, replaced = ("npz", None) if is_stored else kind_and_place(source), _replaced(target)
        if place[0] in (TABLE, IMAGES):
            table["unit"] = table.get("unit") or (replaced and replaced.unit) or policy.unit
        wanted = parse_source(place, classes, home.network_file, **table)
        if task and any(offer):
            raise click.UsageError("--task takes that task's columns: give --columns and --exclude with --schema.")
        if not (is_stored or task):
            wanted = with_offer(wanted, offer, replaced, is_chosen=bool(table.get("schema")))
        inputs, is_private = task_inputs(home, task) if task else (None, False)
        folder = None if encoder else own_folder(wanted, [inputs] if inputs else [])
        # A table's default protection would end with its schema, so the dataset that replaces it gets it explicitly.
        is_protected = bool(context.limit and (is_private or (replaced and replaced.schema)))
        required = (
            policy.model_copy(update={"privacy": "required"})
            if is_protected and policy.privacy == "default"
            else policy
        )
        people = source_people(relatives, name, wanted)
        wanted, inherited = with_inherited_unit(relatives, name, wanted, people)
        withdrawn_rows = 0
        if folder is not None:
            store.check_folder(folder)
            result = relatives.inherit(name, people, required, chosen_fields(given), ask)
            store.add_folder(name, folder, result.policy)
        else:
            shard = (
                stored_table(store, source, offer)
                if is_stored
                else read_dataset(home, wanted, inputs, encoder, replaced)
            )
            if not shard.schema and (is_private or shard.preprocessing):
                policy = required
            people = replace(people, shard=store.comparable(shard))
            require_identifiers(store, people)
            result = relatives.inherit(name, people, policy, chosen_fields(given), ask)
            is_required = result.policy.privacy == "required"
            stored = store.save(name, shard, result.policy, is_private=is_required, source=people.table)
            withdrawn_rows = stored.rows
            result.warnings += filter(None, [stored.warning])
            _warn_of_lost_rules(replaced.answers if replaced and place[0] == TABLE else b"", shard.answers, target)
        found = _summary_json(summary(target), target)
        weaker = Relatives(Gate(store), context).weaker_datasets(name, people)
    except (DatasetError, UnknownArchitecture) as error:
        raise CommandError(str(error)) from error
    answer = {"name": name, "path": str(target), **found, "is_enabled": load_configuration(home).training.enabled}
    answer["withdrawn_rows"] = withdrawn_rows
    answer["policy"] = policy_json(Gate(store), context, name)
    answer["inherited"] = inherited | {one: [*inherited.get(one, ()), *own] for one, own in result.inherited.items()}
    answer["warnings"] = [*result.warnings, *weaker, *exact_sums_warnings(Gate(store), context, name, before)]
    answer["warnings"] += key_warnings(shard)
    print_warnings(answer["warnings"])
    answer["text_warnings"] = stored_text_warnings(target)
    answer["note"] = "" if folder else choice_note(name, {one: store.path(one) for one in store.names()})
    emit(answer, as_json, lambda _: _render_added(answer, home))


def open_store(home: "Home", *, is_writing: bool = True) -> "tuple[DatasetStore, Context]":
    """The datasets to change. A person can be withdrawn even while the node does not answer or its chain is damaged."""
    from bflnode.node.api.errors import UnreachableError
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.owner.setup import genesis_context
    from bflnode.storage.errors import StorageError

    if home.chain.exists():
        try:
            with reading(home) as reader:
                gate, context = open_gate(home, reader, is_writing=is_writing)
            return gate.store, context
        except (UnreachableError, StorageError, CommandError) as error:
            click.echo(f"warning: {error}", err=True)
    return DatasetStore.of(home), genesis_context(home, home.load_genesis())


def _replaced(path: Path) -> "Shard | None":
    """The dataset that is being replaced: reading it again must keep its privacy unit and its preprocessing."""
    from bflnode.fl.data.samples import DatasetError, load_shard

    try:
        return load_shard(path, exact=False)
    except DatasetError:
        return None


def _warn_of_lost_rules(before: bytes, now: bytes, path: Path) -> None:
    from bflnode.fl.tables.schemas.mapping import parse_answers

    old, new = (set(parse_answers(text, path).leave_out) for text in (before, now))
    if old - new:
        click.echo(
            f"warning: the replaced dataset left out rows by {', '.join(sorted(old - new))}, and this one does not: "
            "if the file still has such rows, add it again with --answers FILE",
            err=True,
        )


def _render_added(answer: dict[str, Any], home: "Home") -> None:
    rows = [("dataset", answer["name"]), *_preparation_facts(answer)]
    if answer["table"]:
        rows.append(("rows", f"{answer['train']} for training, {answer['test']} for testing"))
    elif not answer["folder"]:
        rows += [
            ("shape", "x".join(map(str, answer["input_shape"]))),
            ("classes", class_list(answer["class_names"])),
            ("samples", f"{answer['train']} for training, {answer['test']} for testing"),
        ]
    inherited = [
        ("inherited", f"{', '.join(fields)} from dataset {other}, which has some of the same people")
        for other, fields in answer["inherited"].items()
    ]
    facts([*rows, *policy_facts(home, answer["policy"]), *inherited])
    if answer["folder"]:
        click.echo(with_home(recipe_hint(answer["policy"])))
    elif answer["encoder"] and (hint := unprotected_hint(answer["policy"])):
        click.echo(with_home(hint))
    if answer["note"]:
        click.echo(with_home(answer["note"]))
    if not answer["is_enabled"]:
        click.echo("This node does not train: set training.enabled to true in its config.toml, and restart it.")


@data.command("remove", epilog=examples("bflnode data remove photos", "bflnode data remove photos --json"))
@click.argument("name")
@local_options
def data_remove(name: str, home: "Home", as_json: bool) -> None:
    """Remove a dataset.

    Tasks that are bound to the dataset stop training. Its policy and spent privacy budget are kept.
    """
    named(data_sets(home), name)
    path = _file_of(home, name)
    open_store(home)[0].remove(name)
    emit({"name": name, "path": str(path)}, as_json, lambda shown: click.echo(f"removed {shown['path']}"))


def data_sets(home: "Home") -> "DataSets":
    """The data sets of a home."""
    from bflnode.node.config.settings import load_configuration, shard_path
    from bflnode.node.data.datasets import DataSets

    return DataSets(shard_path(home.require(), load_configuration(home)), home.data_sets)


def fitting_data(home: "Home", task: "learning_types.Task", name: str = "") -> Path:
    """The data set with which this node would learn a task, or the one that somebody names.

    Whoever names one answers for its classes: only their number and the shape must fit then.

    Args:
        home: of the node.
        task: as `task show --json` has it.
        name: of a data set, if one is named.

    Raises:
        DatasetError: none fits; it says why of each.
        UnknownArchitecture: this version doesn't know the task's model.
    """
    import json

    from bflnode.consensus.chain.specification import TaskSpecification
    from bflnode.consensus.chain.terms import Terms
    from bflnode.consensus.codec.record_json import parse_record
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.privacy.datasets.store import DatasetStore

    specification = parse_record(TaskSpecification, json.dumps(task["specification"]), "task")
    terms = None if task["terms"] is None else parse_record(Terms, json.dumps(task["terms"]), "terms")
    store = DatasetStore.of(home.require())
    if not name:
        return store.view(store.fitting(specification, terms), terms)
    path = named(data_sets(home), name)
    misfit = store.misfit(name, specification, terms, is_named=True)
    if misfit:
        raise DatasetError(f"{path} {misfit}")
    return store.view(name, terms)


def named(sets: "DataSets", name: str) -> Path:
    """The file of a data set.

    Raises:
        CommandError: there is none of that name.
    """
    first, *further = sets.files()
    found = {FIRST: first} | {path.stem: path for path in further}
    if name not in found or not found[name].is_file():
        raise CommandError(f"there is no dataset {name!r}: `bflnode data list` shows them")
    return found[name]


def _file_of(home: "Home", name: str) -> Path:
    """Where a data set of that name is kept.

    Raises:
        CommandError: it isn't the home's, but a file that `training.shard` names.
    """
    from bflnode.node.config.settings import load_configuration, shard_path
    from bflnode.node.data.datasets import SUFFIX

    if name != FIRST:
        return home.data_sets / f"{name}{SUFFIX}"
    path = shard_path(home, load_configuration(home))
    if path != home.shard:
        raise CommandError(
            f"the setting training.shard points to {path} for this dataset: change that file yourself, or change the "
            "setting"
        )
    return path


def _name_of(home: "Home", path: Path) -> str:
    return path.stem if path.parent == home.data_sets else FIRST


def _summary_json(found: "Summary", path: Path) -> dict[str, Any]:
    encoder, intensity = found.preprocessing.encoder, found.preprocessing.intensity
    return {
        "input_shape": None if found.folder or found.is_table else list(found.input_shape),
        "class_names": [] if found.is_table else list(found.class_names),
        "train": sum(found.histogram),
        "test": found.tests,
        "encoder": encoder and {"name": encoder.name, "digest": encoder.digest},
        "intensity": intensity and list(intensity),
        "folder": found.folder and str(found.folder),
        "table": table_json(found, path),
    }
