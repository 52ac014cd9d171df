"""The settings of `task publish`: an optional task file, `--set` and `--name`, and the defaults of studies."""

import json
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from pydantic import ValidationError

from bflnode.fl.data.samples import DatasetError
from bflnode.node.actions.publishing.drafting import continued_settings
from bflnode.node.actions.publishing.quote import PublicationReview
from bflnode.node.actions.task_defaults import COLUMN_KEYS, DEFAULT_REWARD, with_default_schema
from bflnode.node.cli.console.recipe_settings import parse_assignment
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home, HomeError, expanded
from bflnode.node.config.toml_file import TomlFileError, first_fault, parse_table, read_bytes
from bflnode.node.ingest.datasets import SHOWN_CLASSES, shown, summary
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.studies.errors import SettingsError
from bflnode.node.studies.repeats.call import Call
from bflnode.node.studies.repeats.identity import request_identity, with_contents
from bflnode.node.studies.training_request import with_dataset_inputs
from bflnode.node.support.formatting import printable
from bflnode.node.tasks.publish import with_absolute_paths
from bflnode.node.tasks.schema_file import with_inline_schema
from bflnode.node.tasks.task_file import TaskFile, merge_settings, nest, value_faults

_INPUT_KEYS = frozenset({"schema", "encoder", "recipe", "evaluate"})
"""Settings that define a task's inputs themselves."""


def file_table(file: Path | None) -> dict[str, Any]:
    """The content of the task file, if there is one; raises `HomeError`."""
    return {} if file is None else parse_table(read_bytes(file, "task"), file)


def publish_call(table: Mapping[str, Any], folder: Path, options: Mapping[str, Any]) -> Call:
    """The arguments of `task publish` before any default; `table` is the valid `file_table` of a file in `folder`."""
    assigned = dict(map(parse_assignment, options["assignments"])) | (
        {"name": options["name"]} if options["name"] else {}
    )
    given = merge_settings(table, nest(assigned))
    kept = {key: value for key, value in table.items() if key not in assigned}
    others = {key: options[key] for key in ("python", "recipe_data", "node_config") if options[key]}
    takes_inputs = given.keys() & COLUMN_KEYS or not given.keys() & {"architecture", "initial"}
    if options["dataset"] and takes_inputs and not given.keys() & _INPUT_KEYS:
        others["data"] = options["dataset"]  # otherwise it only concerns --approve
    contents = {**with_contents(kept, folder), **with_contents(assigned, Path()), **others}
    return Call(given, identity=request_identity(contents))


def publish_settings(
    home: Home,
    file: Path | None,
    assignments: Sequence[str],
    name: str | None,
    dataset: str = "",
    *,
    content: Mapping[str, Any] | None = None,
    is_approving: bool = False,
) -> TaskFile:
    """The task's settings.

    `dataset` gives the defaults: a table its dictionary, and images their size and classes. `content` is the
    `file_table`, if it is known, or the settings of an earlier task.

    Raises:
        click.UsageError: an option is invalid.
        HomeError: the file or the combined settings are invalid.
    """
    assigned = _assigned(home, assignments, name)
    if file is None and not content and "name" not in assigned:
        raise click.UsageError("give a task file, or --name NAME and the settings with --set KEY=VALUE.")
    written = _file_settings(home, file, dict(file_table(file) if content is None else content), assigned)
    table = {"reward": DEFAULT_REWARD, **merge_settings(written, nest(assigned))}
    if table.keys() & COLUMN_KEYS and not table.keys() & _INPUT_KEYS and not isinstance(table.get("columns"), Mapping):
        remedy = "give --set schema=FILE.toml, or a registered table with --data NAME"
        table = with_default_schema(home.require(), table, dataset or str(table.get("name")), remedy)
    names_task = "initial" in assigned and not expanded(assigned["initial"]).is_file()
    if names_task and not table.keys() & {"architecture", "columns", *_INPUT_KEYS}:
        table = merge_settings(continued_settings(home.require(), assigned["initial"]), table)
    table = _with_image_inputs(home, table, dataset, is_approving=is_approving)
    if file is None and not table.keys() & {"architecture", *_INPUT_KEYS}:
        raise click.UsageError(
            "say what to compute: --set outcome=COLUMN or analysis=KIND, or for images --data NAME or --set "
            "architecture=ID, such as convnet/3x28x28/10."
        )
    try:
        return TaskFile.model_validate(table)
    except ValidationError as error:
        raise TomlFileError(": ".join(filter(None, (str(file or "--set"), *first_fault(error))))) from error


def publishers_dataset(home: Home, dataset: str, task_name: str) -> str:
    """The named dataset, or the one with the task's name, or the only one; empty if there is none of these."""
    names = DatasetStore.of(home).names()
    return dataset or (task_name if task_name in names else names[0] if len(names) == 1 else "")


def own_classes_notes(home: Home, plan: PublicationReview, dataset: str) -> list[str]:
    """The note for a task that was given no classes, if it has those of the publisher's dataset."""
    names = tuple(plan["class_names"])
    try:
        dataset = publishers_dataset(home, dataset, plan["name"])
        if not (names and dataset) or summary(DatasetStore.of(home).path(dataset)).class_names != names:
            return []
    except HomeError, DatasetError:  # the review reports it
        return []
    example = json.dumps([*(names if len(names) <= SHOWN_CLASSES else (names[0], "...")), "OTHER"], ensure_ascii=False)
    remedy = f"with --set {shlex.quote(f'classes={example}')}"
    if not plan["defines_inputs"]:
        remedy = "in the recipe's CLASSES, and give its model an output for each"
    return [
        printable(
            f"The task has only the {len(names)} classes of your dataset {dataset}: {shown(names)}. A site with any "
            f"other class cannot take part. To include it, list the classes of all sites {remedy}."
        )
    ]


def _with_image_inputs(home: Home, table: dict[str, Any], dataset: str, *, is_approving: bool) -> dict[str, Any]:
    """The settings with the architecture, image size and classes that they leave open, from the publisher's images."""
    if table.keys() & {"columns", "analysis", *_INPUT_KEYS} or not isinstance(table.get("classes", []), list | tuple):
        return table
    try:
        name = publishers_dataset(home, dataset, str(table.get("name")))
        known = summary(path := DatasetStore.of(home).path(name)) if name else None
    except HomeError, DatasetError:  # the review reports it
        return table
    if known is None or any(known.schema) or known.preprocessing or min(known.input_shape[1:]) < 2:
        return table
    has_samples, model = table.keys() & {"probe", "validation"}, str(table.get("architecture", ""))
    if "/" not in model:
        is_open = known.has_classes and not (model and has_samples)
        try:
            return with_dataset_inputs(home, table, path) if is_open else table
        except SettingsError as error:
            raise click.UsageError(f"{model} takes tables, and dataset {name} has images: leave it out.") from error
    is_own = (is_approving or dataset) and known.has_digests and model.endswith(f"/{len(known.class_names)}")
    return (
        {"classes": list(known.class_names), **table} if is_own and not (has_samples or "initial" in table) else table
    )


def _assigned(home: Home, assignments: Sequence[str], name: str | None) -> dict[str, Any]:
    """The options' settings by dotted key. Their paths are relative to the working directory."""
    typed = _with_centre_ids(home, dict(map(parse_assignment, assignments)))
    assigned = with_absolute_paths(typed, Path())
    for key in typed.keys() & {"initial", "evaluate"}:
        if not expanded(typed[key]).is_file():  # it may name a task
            assigned[key] = typed[key]
    for key, fault in value_faults(TaskFile, assigned):
        raise click.BadParameter(f"{key}: {fault}", param_hint="--set")
    if name is None:
        return assigned
    for _, fault in value_faults(TaskFile, {"name": name}):
        raise click.BadParameter(fault, param_hint="--name")
    return {**assigned, "name": name}


def _file_settings(home: Home, file: Path | None, table: dict[str, Any], assigned: Mapping[str, Any]) -> dict[str, Any]:
    if assigned and isinstance(table.get("times"), list) and "report_times" not in table:
        table["report_times"] = table.pop("times")  # otherwise `--set times.training` would replace them
    kept = {key: value for key, value in table.items() if key not in assigned}
    return with_inline_schema(_with_centre_ids(home, kept), file.parent if file else Path())


def _with_centre_ids(home: Home, table: dict[str, Any]) -> dict[str, Any]:
    if not isinstance(centres := table.get("centres"), list):
        return table
    names = known_names(home)
    return {**table, "centres": [names.get(str(centre), centre) for centre in centres]}
