"""Which model a person means, and what this node adds to it: for the verbs that measure models and predict."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, Function, command_errors, reading
from bflnode.node.cli.console.output import printable
from bflnode.node.models.model_identity import origin_text

from .predictor import warn

if TYPE_CHECKING:
    from bflnode.fl.models.model_file import ModelDescription
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader
    from bflnode.node.workers.jobs import Memory

UNTRAINED = "still has its initial model, which no learning round has changed: it guesses, unless it was pretrained"


def choice_options(function: Function) -> Function:
    """Which model; without any of them the one that this node trains from next."""
    for option in (
        click.option(
            "--id",
            "identifier",
            default="",
            metavar="HASH",
            help="Select a model by its content id, or a prefix of it.",
        ),
        click.option(
            "--client", default="", metavar="ACCOUNT", help="Select the model that this client revealed in --round."
        ),
        click.option("--cluster", type=click.IntRange(0), help="Select this cluster's aggregated model in --round."),
        click.option(
            "--round", "number", default="", metavar="N", help="Learning round of the model; default: the latest."
        ),
    ):
        function = option(function)
    return function


described_option = click.option(
    "--described/--raw",
    default=None,
    help="Embed the classes, schema and preprocessing, which `bflnode.load_model` and `initial` need (the default), "
    "or write exactly the bytes whose content id is on the chain.",
)


def model_task_option(function: Function) -> Function:
    """`--task` for commands whose default is the served task."""
    text = "Task number, name or id prefix; default: the task that `bflnode model use` shows."
    return click.option("--task", default="", metavar="TASK", help=text)(function)


def announce_model(found: "learning_types.Model", as_json: bool) -> None:
    """Name the model on standard error, since scripts parse standard output. JSON output names it already."""
    if not as_json:
        click.echo(f"using {origin_text(found)}", err=True)


@command_errors()
def find_model(
    home: "Home", *, decodes: bool = True, which: str | None = None, **choice: Any
) -> "learning_types.Model":
    """`current_model` for commands; it must be on this disk. A compressed update is decoded if asked."""
    from bflnode.node.actions.prediction.local_models import current_model, recipe_cautions

    is_next = not (choice["identifier"] or choice["client"] or choice["number"]) and choice["cluster"] is None
    with reading(home) as reader:
        found = current_model(reader, partial(click.echo, err=True), which=which, **choice)
        if is_next:
            _mention_best(reader, found)
    path_of(found)
    if choice["number"].isdigit() and found["round"] != int(choice["number"]):
        why = "--id has selected it" if choice["identifier"] else "its group missed that round"
        click.echo(f"? this model is not from round {choice['number']}: {why}", err=True)
    if found["is_initial"]:
        click.echo(f"? task {printable(found['task_name'])} {UNTRAINED}", err=True)
    found["cautions"] = [*found["cautions"], *recipe_cautions(home, found, found["task"])]
    for caution in found["cautions"]:
        warn(caution)
    return _decoded(found) if decodes and "base_path" in found else found


@command_errors()
def refuse_foreign_default(home: "Home", found: "learning_types.Model") -> None:
    """`local_models.refuse_foreign_default` for commands."""
    from bflnode.node.actions.prediction import local_models

    local_models.refuse_foreign_default(home, found)


def _mention_best(reader: "Reader", found: "learning_types.Model") -> None:
    """Say so if the task has selected another round than the model's."""
    selection = reader.task(reference=found["task"]).get("selection")
    if selection and selection["trains"] and (best := selection["best"]) and best["round"] != found["round"]:
        click.echo(
            f"? this is the model of round {found['round']}; the best pooled {selection['metric']} was in round "
            f"{best['round']}: see `bflnode task result {found['task'][:12]} --best`. Personalised models of earlier "
            "rounds are not kept",
            err=True,
        )
        for caution in selection.get("cautions", ()):
            warn(caution)


def _decoded(found: "learning_types.Model") -> "learning_types.Model":
    """The model that a compressed update stands for, in a file that lasts as long as the command."""
    from tempfile import TemporaryDirectory

    from bflnode.node.models.model_files import content_id, task_model_of
    from bflnode.node.workers.job_files import model_bytes, read_models

    if (base_path := found["base_path"]) is None:
        raise CommandError(
            f"the {found['origin']} is a compressed update, and its base model is not on this disk: choose a later "
            "round, or ask a validator"
        )
    model = task_model_of(found)
    try:
        content = bytes(model_bytes(read_models([path_of(found)], model, [base_path])[0][0], model))
        path = Path(click.get_current_context().with_resource(TemporaryDirectory()), "model.safetensors")
        path.write_bytes(content)
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot decode the {found['origin']}: {error}") from error
    origin = f"{found['origin']}, decoded from the update {found['id']}"
    return {**found, "id": content_id(content), "origin": origin, "path": str(path), "size_bytes": len(content)}


@command_errors()
def path_of(found: "learning_types.Model") -> str:
    """The file of a model; it must be on this disk."""
    from bflnode.node.actions.prediction.local_models import stored_path

    return stored_path(found)


@command_errors()
def memory_of(found: "learning_types.Model", *, is_wanted: bool | None) -> "Memory | None":
    """`stored_memory` for commands."""
    from bflnode.node.actions.prediction.local_models import stored_memory

    return stored_memory(found, is_wanted=is_wanted)


def refuse_recipe(found: "learning_types.Model", action: str) -> None:
    """Refuse an action that a recipe with its own training loop does not support."""
    from bflnode.node.models.model_files import RECIPE_USE, own_module

    if not found["defines_inputs"] and own_module(found) is None:
        raise CommandError(
            f"{action} does not work with a recipe, whose inputs and outputs only its own code knows: write the "
            f"weights with `bflnode model get -o FILE`, {RECIPE_USE}. "
            "For another task's model, give --task, or make it the default with `bflnode model use TASK`"
        )


def description(home: "Home", found: "learning_types.Model") -> "ModelDescription":
    """What a program needs to use the chosen model; its classes are called as the task or this node's data say."""
    from bflnode.node.cli.datasets.data import data_sets
    from bflnode.node.models.class_sources import class_name_files
    from bflnode.node.models.model_files import description_of

    return description_of(found, class_name_files(home, data_sets(home), found))
