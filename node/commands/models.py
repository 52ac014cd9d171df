"""The verbs about models: list them, export one, measure one, classify with one."""

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from .chosen_model import (
    announce_model,
    choice_options,
    class_names,
    description,
    find_model,
    memory_of,
    model_task_option,
    own_data,
    path_of,
)
from .measures import area, recalls
from .model_use import model_use
from .options import (
    CommandError,
    OwnPath,
    examples,
    home_option,
    json_option,
    reading,
    reading_options,
    require_free,
    rpc_url,
)
from .output import emit, facts, percent, printable, table
from .predictions import SHOWN_PREDICTIONS as SHOWN_PREDICTIONS  # as released, importable from here
from .predictions import model_predict as model_predict

if TYPE_CHECKING:
    from bflnode.fl.model_file import ModelDescription
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.workers.worker_protocol import Job, Result

SHOWN_MODELS = 100
"""In a terminal."""


@click.group(
    epilog=examples(
        "bflnode model list",
        "bflnode model use heart",
        "bflnode model get --cluster 0 --round 3 -o model.safetensors",
        "bflnode model eval --on own",
    )
)
def model() -> None:
    """List, export and evaluate models, and make predictions.

    These commands also work while the node is stopped.
    """


model.add_command(model_use)


@model.command("list", epilog=examples("bflnode model list", "bflnode model list --round 3 --json"))
@click.option("--round", "number", default="", metavar="N", help="List only the models of this learning round.")
@reading_options
@model_task_option
def model_list(number: str, home: "Home", as_json: bool, task: str) -> None:
    """List the models and sample files of a task.

    Also shows which of them are stored on this node.
    """
    with reading(home) as reader:
        answer = reader.models(number=number, task=task)
    emit(answer, as_json, _show_models)


def _show_models(rows: "list[learning_types.ModelLine]") -> None:
    """The last ones, which are those of the last learning rounds."""
    if len(rows) > SHOWN_MODELS:
        click.echo(
            f"{len(rows) - SHOWN_MODELS} earlier models are omitted: --round N lists one round, --json lists all"
        )
    table(
        ["model id", "origin", "stored", "bytes"],
        [(row["id"], row["origin"], row["is_stored"], row["size_bytes"]) for row in rows[-SHOWN_MODELS:]],
    )


@model.command(
    "get",
    epilog=examples(
        "bflnode model get -o mine.safetensors",
        "bflnode model get --client 3fa9 --round 3 -o theirs.safetensors",
        "bflnode model get --cluster 0 --rpc http://127.0.0.1:26657 --described -o model.safetensors",
        "bflnode model get --format onnx --prior -o model.onnx",
    ),
)
@choice_options
@click.option("-o", "--output", required=True, type=OwnPath(), help="Model file to write.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--described", is_flag=True, help="Embed the input shape and class names in the file, for `bflnode.load_model`."
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["safetensors", "torch", "onnx"]),
    default="safetensors",
    show_default=True,
    help="Export format: safetensors holds the weights; torch and onnx are standalone models that take images or "
    "table values and run without bflnode.",
)
@click.option(
    "--prior",
    is_flag=True,
    help="With --format torch or onnx: export the personalised model, adapted to the local dataset as for this node's "
    "predictions. It is outside the privacy guarantee: do not share it.",
)
@reading_options
@model_task_option
def model_get(
    output: Path, force: bool, described: bool, form: str, prior: bool, home: "Home", as_json: bool, **choice: Any
) -> None:
    """Export a model, checked against its content id."""
    url = rpc_url()
    if prior and (form == "safetensors" or url is not None):
        raise click.UsageError("--prior needs --format torch or onnx, and cannot be used with --rpc.")
    is_described = described or form != "safetensors"
    if url is None:
        found = find_model(home, **choice)
        require_free(output, force)
        content = _stored(found, description(home, found) if is_described else None)
    else:
        with reading(home) as reader:
            found = reader.model(**choice)
        require_free(output, force)
        content = _fetched(url, found, is_described)
    _write(output, content if form == "safetensors" else _program(home, found, content, form, prior))
    announce_model(found, as_json)
    answer = {**found, "output": str(output)}
    emit(
        answer,
        as_json,
        lambda shown: click.echo(f"wrote {shown['output']}: {printable(shown['origin'])} ({shown['architecture']})"),
    )


def copy_model(found: "learning_types.Model", output: Path) -> None:
    """Write a model that a node has named to a file, and see that it is still the one that its id says.

    Raises:
        CommandError: it can't be written, or has changed.
    """
    _write(output, _stored(found, None))


def _stored(found: "learning_types.Model", described: "ModelDescription | None") -> bytes:
    """The file of a model that is on this disk."""
    from bflnode.node.data.model_files import content_id, with_description

    try:
        weights = Path(path_of(found)).read_bytes()
    except OSError as error:
        raise CommandError(f"cannot read {found['path']}: {error.strerror}") from error
    if content_id(weights) != found["id"]:
        raise CommandError(f"{found['path']} changed while it was copied: try again")
    return weights if described is None else with_description(weights, described)


def _fetched(url: str, found: "learning_types.Model", is_described: bool) -> bytes:
    """The file of a model that a node elsewhere has named."""
    from bflnode.fl.model_file import ModelFileError
    from bflnode.node.api.client import fetch_model
    from bflnode.node.data.model_files import checked_model

    content = fetch_model(url, identifier=found["id"], task=found["task"])
    try:
        weights, said = checked_model(content)
    except ModelFileError as error:
        raise CommandError(f"the model from {url} {error}") from error
    if said is None or said.id != found["id"]:
        raise CommandError(f"{url} sent a model other than {found['id']}: ask another node")
    return content if is_described else weights


def _program(home: "Home", found: "learning_types.Model", content: bytes, form: str, has_prior: bool) -> bytes:
    """The file of a program, made of a model's described file."""
    from bflnode.fl.samples import load_shard
    from bflnode.node.data.model_files import as_program

    try:
        own = load_shard(own_data(home, found)).train if has_prior else None
        return as_program(content, form, own, is_fitted=found["is_private"])
    except ValueError as error:
        raise CommandError(str(error)) from error


def _write(output: Path, content: bytes) -> None:
    from bflnode.storage.durable import atomic_file

    try:
        with atomic_file(output) as file:
            file.write(content)
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}") from error


@model.command(
    "eval", epilog=examples("bflnode model eval", "bflnode model eval --cluster 0 --round 3 --on global --json")
)
@choice_options
@click.option(
    "--on",
    "data",
    type=click.Choice(["own", "global"]),
    default="own",
    show_default=True,
    help="Test set to evaluate on: the local dataset's test split (own) or the global test set.",
)
@click.option(
    "--prior/--no-prior",
    default=None,
    help="Adjust the logits with the local label prior; for a differentially private task, fine-tune on the local "
    "dataset. Default: on for --on own if the task's clients use the prior.",
)
@click.option(
    "--memory/--no-memory",
    default=None,
    help="Average the model with this node's last locally trained model. Default: on for --on own if the task's "
    "clients do so.",
)
@home_option
@json_option
@model_task_option
def model_eval(data: str, prior: bool | None, memory: bool | None, home: "Home", as_json: bool, **choice: Any) -> None:
    """Evaluate a model on the local or the global test set."""
    from bflnode.fl.evaluation import margin
    from bflnode.node.workers.worker_protocol import EvaluateJob, EvaluateResult

    if data == "global" and prior:
        raise CommandError("a local label prior does not apply to the global test set: leave out --prior")
    found = find_model(home, **choice)
    path = own_data(home, found) if data == "own" else home.test_set
    if not path.is_file():
        what = (
            "local dataset (`bflnode init --shard` or --data)"
            if data == "own"
            else "global test set (`bflnode init --test-set`)"
        )
        raise CommandError(f"this home has no {what}: {path} is missing")
    has_prior = data == "own" and (found["has_prior"] if prior is None else prior)
    remembered = memory_of(found, is_wanted=memory) if data == "own" or memory else None
    prior_path = str(path) if has_prior else ""
    result = _run(
        EvaluateJob(found["architecture"], path_of(found), str(path), prior_path, remembered, found["is_private"])
    )
    assert isinstance(result, EvaluateResult), result
    assert result.evaluation is not None, "this version's own trainer"
    measured = {**asdict(result.evaluation), "margin": margin([result.evaluation])}
    names = class_names(path)
    measured["class_names"] = [names.get(label, str(label)) for label in range(len(measured["class_accuracies"]))]
    answer = {**found, "has_prior": has_prior, "has_memory": remembered is not None, "on": data, **measured}
    announce_model(found, as_json)
    emit(answer, as_json, _render_evaluation)


def _render_evaluation(answer: dict[str, Any]) -> None:
    facts(
        [
            ("model", f"{answer['id']} ({answer['origin']})"),
            (
                "accuracy",
                f"{percent(answer['accuracy'])} ± {percent(answer['margin'])} of {answer['samples']} test samples ("
                f"{answer['on']}{', with the local label prior' if answer['has_prior'] else ''}"
                f"{', averaged with the last local model' if answer['has_memory'] else ''})",
            ),
            ("majority-class baseline", percent(answer["baseline"])),
            ("AUC", area(answer["auc"])),
            ("loss", f"{answer['loss']:.4f} nats"),
            ("recall by class", recalls(answer["class_accuracies"], answer["class_names"])),
        ]
    )


def _run(job: "Job") -> "Result":
    from bflnode.node.workers.worker_jobs import run_job

    try:
        return run_job(job, lambda _fraction, _note: None, threads=1)
    except (ValueError, OSError) as error:
        raise CommandError(str(error)) from error
