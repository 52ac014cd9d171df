"""The verbs about this node's own data: `data add`, `list`, `remove`. Data never leave the home."""

import re
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import (
    CommandError,
    command_errors,
    examples,
    local_options,
    reading,
    require_options_after_verb,
)
from bflnode.node.cli.console.output import emit, facts, paragraph, printable, reading_bar, size_text, table
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.owner.descriptions import policy_facts

from .approval import open_gate
from .data_policy import (
    POLICY_OPTIONS,
    changed_policy,
    chosen_fields,
    policy_options,
    print_warnings,
    recipe_hint,
    unprotected_hint,
)
from .data_source import class_list, confirm_option, confirmation_advice, parse_source, source_options, split_facts
from .data_tables import STORED, offer_options, pop_offer, table_json
from .questions import ask_same_people, has_terminal

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.ingest.datasets import DatasetFiles, Summary
    from bflnode.node.privacy.context import GateContext
    from bflnode.node.privacy.datasets.store import DatasetStore


@click.group(
    invoke_without_command=True,
    epilog=examples("bflnode data", "bflnode data add photos ~/photos --classes cat,dog", "bflnode data remove photos"),
)
@local_options
@click.pass_context
def data(context: click.Context, home: "Home", as_json: bool) -> None:
    """Manage this node's datasets and their privacy policies.

    Without a subcommand, lists the datasets. A task uses the dataset that you name for it with --data, or else a
    fitting one with the task's name, or else the first that fits and whose policy allows it.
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
    from bflnode.node.ingest.datasets import summary
    from bflnode.node.owner.audit_report import policy_json
    from bflnode.node.privacy.datasets.lost_exports import persons_obstacle

    sets = data_sets(home)
    with reading(home) as reader:
        status = reader.status()
        gate, context = open_gate(home, reader, is_writing=False)
    rows = []
    for path in sets.files():
        if not path.is_file():
            continue
        row: dict[str, Any] = {"name": _name_of(home, path), "path": str(path), "size_bytes": path.stat().st_size}
        row["policy"] = policy_json(gate, context, row["name"])
        row["privacy"] = status["separate_budgets"].get(_budget_of(row), status["privacy"])
        row["obstacle"] = ""
        try:
            row["obstacle"] = persons_obstacle(gate.store, context, row["name"])
            rows.append({**row, **_summary_json(summary(path), path), "fault": None})
        except DatasetError as error:
            unknown = dict.fromkeys(("input_shape", "encoder", "intensity", "folder", "table", "has_random_split"))
            rows.append({**row, **unknown, "class_names": [], "train": 0, "test": 0, "fault": str(error)})
    emit(rows, as_json, _render_list)


def _budget_of(row: dict[str, Any]) -> str:
    return str(row["policy"]["budget"])


def _content_cells(row: dict[str, Any]) -> tuple[object, ...]:
    if row["folder"]:
        return ("folder", "-", "-", "-", "-")
    if row["table"]:
        return ("table", "-", row["train"], row["test"], size_text(row["size_bytes"]))
    shape = "x".join(map(str, row["input_shape"] or ())) or ("tensors" if row["train"] else "unreadable")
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
    from bflnode.node.privacy.budget_text import budget_text
    from bflnode.node.privacy.datasets.rebuilt_home import hold_facts

    table(
        ["name", "shape", "classes", "training samples", "test samples", "size", "privacy required", "budget"],
        [
            (
                row["name"],
                *_content_cells(row),
                row["policy"]["requires_privacy"],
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
        paragraph(with_home(f"Privacy budget ({name or 'shared'}): {budget_text(budget)}."))
    for obstacle in filter(None, (row["obstacle"] for row in rows)):
        paragraph(with_home(printable(f"Not usable: {obstacle}.")))
    for hold in dict.fromkeys(row["policy"]["hold"] for row in rows if "hold" in row["policy"]):
        paragraph(with_home(printable(f"On hold: {hold}.")))
    notes: dict[str, str] = next((row["policy"].get("rebuilt", {}) for row in rows), {})
    for label, text in hold_facts(notes):
        paragraph(with_home(f"{label.capitalize()}: {text}."))


@data.command(
    "add",
    epilog=examples(
        "bflnode data add patients export.csv --schema dictionary.toml --unit patient_id --exclude postcode",
        "bflnode data add patients next-export.csv --force",
        "bflnode data add patients dataset:shard",
        "bflnode data add photos ~/photos --task pets",
        "bflnode data add photos ~/photos --input-shape 3x64x64",
        "bflnode data add scans ~/scans --labels labels.csv --outcome finding --unit patient_id",
        "bflnode data add tickets tickets.csv --task intents --text message --outcome intent",
        "bflnode data add volumes folder:/srv/volumes",
        "bflnode data add letters letters.npz",
        "bflnode data add shard patients.csv --force",
        "bflnode data add patients table:patients.csv --schema schema.toml",
        "bflnode data add year2 cumulative-export.csv --new-persons",
        "bflnode data add march visits.csv --unit patient_id --disjoint",
        "bflnode data add clothes example:fashion-mnist --json",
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
@click.option(
    "--input-shape",
    metavar="CxHxW",
    help="For images: convert them to these channels (1 or 3), height and width, such as 3x64x64, for a task that is "
    "not published yet.",
)
@source_options
@offer_options
@policy_options
@click.option(
    "--new-persons",
    is_flag=True,
    help="Leave out the persons whom tasks have used under another privacy budget. With a new NAME, the other persons "
    "start a budget of their own.",
)
@click.option(
    "--confirm-lost",
    is_flag=True,
    help="In a restored home: confirm that the exports which later tasks used are gone. All persons in this export "
    "and in earlier imports then count as used. This cannot be undone.",
)
@click.option("--force", is_flag=True, help="Replace an existing dataset of the same name.")
@confirm_option
@local_options
@command_errors()
def data_add(
    name: str, source: str, classes: str | None, task: str, force: bool, home: "Home", as_json: bool, **table: Any
) -> None:
    """Import a dataset and preprocess it for training.

    The source is an .npz file with arrays x and y, a folder or archive with one image folder per class, a table, or a
    public dataset such as example:digits or mnist:FOLDER. With automatic approval, a running node then registers for
    the tasks that the dataset fits. folder:PATH registers a folder in any format for recipes: it is neither read nor
    copied.

    With a data dictionary as --schema, a table is registered once for all tasks: the node derives each task's view by
    itself. dataset:NAME registers a table from a stored dataset, and keeps its train/test split.

    With --force, the replaced dataset's column mapping applies, unless you give --answers or the table has a mapping
    file beside it. An import stops if it would lose a filter, a withdrawal, a class or many records, or change many
    known values, until you confirm each change.

    The dataset inherits the privacy unit and the restrictions of every dataset that holds some of the same people.
    """
    from bflnode.fl.data.text_flags import stored_text_warnings
    from bflnode.node.actions.importing.dataset import NewDataset, check_choices, import_dataset
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.ingest.datasets import summary

    encoder, (columns, exclude) = table.pop("encoder", ""), pop_offer(table)
    new_persons, confirms_loss = table.pop("new_persons", False), table.pop("confirm_lost", False)
    confirmed = table.pop("confirmed", ())
    shape = _input_shape(table.pop("input_shape", None))
    check_choices(name, task, encoder, has_classes=classes is not None)
    given = {option: table.pop(option) for option in POLICY_OPTIONS if option in table}
    policy = changed_policy(home.require(), name, **given)
    is_stored = source.startswith(STORED)
    if is_stored and (classes or task or encoder or any(table.values())):
        raise click.UsageError(f"{STORED}NAME is already mapped: give only --columns, --exclude and policy options.")
    parsed = parse_source(None if is_stored else _place(source), classes, home.network_file, **table)
    new = NewDataset(
        name=name,
        source=replace(parsed, columns=columns, exclude=exclude, _input_shape=shape),
        stored=source.removeprefix(STORED) if is_stored else None,
        task=task,
        encoder=encoder,
        policy=policy,
        chosen=chosen_fields(given),
        replaces=force,
        keeps_dictionary=not table.get("schema"),
        new_persons=new_persons,
        confirms_loss=confirms_loss,
        confirmed=confirmed,
    )
    ask = ask_same_people if has_terminal() and not as_json else None
    with confirmation_advice(), reading_bar() as progress:
        done = import_dataset(home, new, progress=progress, ask=ask)
    print_warnings(list(done.warnings))
    answer = {
        "name": name,
        "path": str(done.path),
        **_summary_json(summary(done.path), done.path),
        "is_enabled": load_configuration(home).training.enabled,
        "withdrawn_rows": done.withdrawn_rows,
        "known_persons": done.used_persons,
        "policy": done.policy,
        "inherited": done.inherited,
        "warnings": done.warnings,
        "text_warnings": stored_text_warnings(done.path),
        "note": done.note,
        "changes": done.changes and done.changes.to_json(),
    }
    emit(answer, as_json, lambda _: _render_added(answer, home))


def _input_shape(text: str | None) -> tuple[int, int, int] | None:
    """Parse --input-shape, which is spelled as in an architecture id."""
    from bflnode.fl.models.architectures import MAX_SIDE

    if text is None:
        return None
    if found := re.fullmatch(r"([13])x([1-9][0-9]{0,3})x([1-9][0-9]{0,3})", text):
        channels, height, width = map(int, found.groups())
        if max(height, width) <= MAX_SIDE:
            return channels, height, width
    advice = f"give 1 or 3 channels, then a height and a width of 1 to {MAX_SIDE} pixels, such as 3x64x64"
    raise click.BadParameter(advice, param_hint="--input-shape")


def _place(source: str) -> tuple[str, Path | None]:
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.ingest.datasets import kind_and_place

    try:
        return kind_and_place(source)
    except DatasetError as error:
        raise CommandError(str(error)) from error


def open_store(home: "Home", *, is_writing: bool = True) -> "tuple[DatasetStore, GateContext]":
    """The datasets to change; prints a warning if the chain cannot be read."""
    from bflnode.node.actions.datasets import open_datasets

    store, context, warnings = open_datasets(home, is_writing=is_writing)
    print_warnings(warnings)
    return store, context


def _render_added(answer: dict[str, Any], home: "Home") -> None:
    rows = [("dataset", answer["name"]), *_preparation_facts(answer)]
    if answer["table"]:
        rows.append(("rows", f"{answer['train']} for training, {answer['test']} for testing"))
    elif not answer["folder"]:
        rows += [
            ("shape", "x".join(map(str, answer["input_shape"]))),
            ("classes", class_list(answer["class_names"])),
            ("samples", f"{answer['train']} for training, {answer['test']} for testing"),
            *split_facts(answer),
        ]
    rows += [("changes", answer["changes"]["text"])] if answer.get("changes") else []
    inherited = [
        ("inherited", f"{', '.join(fields)} from dataset {other}, which has {_shared_text(fields)}")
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


def _shared_text(inherited: list[str]) -> str:
    return "the same identifier column" if inherited == ["unit"] else "some of the same people"


@data.command("remove", epilog=examples("bflnode data remove photos", "bflnode data remove photos --json"))
@click.argument("name")
@local_options
@command_errors()
def data_remove(name: str, home: "Home", as_json: bool) -> None:
    """Remove a dataset.

    Tasks that are bound to the dataset stop training. Its policy, its spent privacy budget and the names of its row
    filters are kept.
    """
    from bflnode.node.actions.datasets import dataset_file
    from bflnode.node.privacy.datasets.fitted_models import kept_model_warnings

    named(data_sets(home), name)
    path = dataset_file(home, name)
    store = open_store(home)[0]
    store.remove(name)
    for warning in kept_model_warnings(store, name):
        click.echo(f"Warning: {warning}", err=True)
    emit({"name": name, "path": str(path)}, as_json, lambda shown: click.echo(f"removed {shown['path']}"))


def data_sets(home: "Home") -> "DatasetFiles":
    """The data sets of a home."""
    from bflnode.node.config.settings import load_configuration, shard_path
    from bflnode.node.ingest.datasets import DatasetFiles

    return DatasetFiles(shard_path(home.require(), load_configuration(home)), home.data_sets)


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
    from bflnode.node.actions.prediction.local_models import task_dataset

    if name:
        named(data_sets(home), name)
    return task_dataset(home, task, name)


def named(sets: "DatasetFiles", name: str) -> Path:
    """The file of a data set.

    Raises:
        CommandError: there is none of that name.
    """
    first, *further = sets.files()
    found = {FIRST: first} | {path.stem: path for path in further}
    if name not in found or not found[name].is_file():
        raise CommandError(f"there is no dataset {name!r}: `bflnode data list` shows them")
    return found[name]


def _name_of(home: "Home", path: Path) -> str:
    return path.stem if path.parent == home.data_sets else FIRST


def _summary_json(found: "Summary", path: Path) -> dict[str, Any]:
    encoder, intensity = found.preprocessing.encoder, found.preprocessing.intensity
    return {
        "input_shape": None if found.folder or found.is_table or found.needs_own_model else list(found.input_shape),
        "class_names": [] if found.is_table else list(found.class_names),
        "train": sum(found.histogram),
        "test": found.tests,
        "has_random_split": found.has_random_split,
        "encoder": encoder and {"name": encoder.name, "digest": encoder.digest},
        "intensity": intensity and list(intensity),
        "folder": found.folder and str(found.folder),
        "table": table_json(found, path),
    }
