"""The verbs about models: list them, export one, measure one, classify with one."""

import shlex
import sys
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api import site_model_text
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED
from bflnode.node.commands.console.advice import with_home
from bflnode.node.commands.console.members import Labels, labels_of, task_labels
from bflnode.node.commands.console.options import (
    CommandError,
    OwnPath,
    command_errors,
    examples,
    full_option,
    local_options,
    reading,
    reading_options,
    require_free,
    rpc_url,
)
from bflnode.node.commands.console.output import emit, paragraph, printable, table
from bflnode.node.commands.console.spellings import round_selector
from bflnode.node.formatting import short, task_label

from ._model_code import announce_code, carrying_code, model_code, no_code_option
from ._task_wait import wait_for_model
from .chosen_model import announce_model, choice_options, find_model, model_task_option, path_of, refuse_recipe
from .class_rates import announce_rates, class_rates_option, export_command, rated_predictor, which_for_rates
from .evaluation import model_eval
from .importance import model_importance
from .model_summary import print_final_scores, print_summary
from .model_use import model_use
from .predictor import (
    announce_status,
    check_which,
    model_error,
    site_predictor,
    warn,
    warn_of_absent_classes,
    which_option,
)

if TYPE_CHECKING:
    from bflnode.fl.models.model_file import ModelDescription
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.operations.predictor import Predictor

SHOWN_MODELS = 100
"""Files of an analysis or of one round that are listed without `--full`."""

_FORMAT_SUFFIXES = {"safetensors": ".safetensors", "state-dict": ".safetensors", "torch": ".pt2", "onnx": ".onnx"}
"""The export formats, with the suffixes of their files."""

_FORMAT_HELP = (
    "Export format: safetensors holds the exchanged weights; state-dict adds an own model's frozen ones, for "
    "`load_state_dict`; torch and onnx are standalone models that take images, "
    "table values or tokenized text, contain the encoder, and run without bflnode."
)

_SHARED_EXPORT = "bflnode model get --described -o FILE"


@click.group(
    epilog=examples(
        "bflnode model list",
        "bflnode model use heart",
        "bflnode model export -o model.safetensors",
        "bflnode model get --cluster 0 --round 3 -o model.safetensors",
        "bflnode model eval --on own",
    )
)
def model() -> None:
    """List, export and evaluate models, and make predictions.

    These commands also work while the node is stopped.
    """


model.add_command(model_use)
model.add_command(model_eval)
model.add_command(model_importance)
model.add_command(model_code)


@model.command(
    "list", epilog=examples("bflnode model list", "bflnode model list --full", "bflnode model list --round 3 --json")
)
@round_selector("", "[N]")
@click.option("--scores", is_flag=True, help="Show only the final scores of this site's models, also with --json.")
@full_option
@reading_options
@model_task_option
def model_list(
    number: str, home: "Home", as_json: bool, task: str, scores: bool = False, is_full: bool = False
) -> None:
    """Show the model in service, its scores against training alone, and the next step.

    After the last round, the global, personalised and local-only models are compared on this site's test data. --full
    and --json list the task's models and sample files, and whether this node stores them. N lists those of one round.
    """
    from bflnode.node.api.errors import QuestionError

    if scores:
        _list_scores(number, home, as_json, task)
        return
    found, curve = None, []
    with reading(home) as reader:
        answer = reader.models(number=number, task=task)
        if not (number or as_json):
            with suppress(QuestionError):  # an analysis has files, but no model
                found = _checked(home, reader.model(task=task))
                curve = reader.learning_curve(found["task"])
        label, is_running = labels_of(reader, home), reader.is_running
        title = task_labels(reader).get(answer[0].get("task", "")) if answer else None
    if title and not as_json:
        paragraph(f"task {title}")
    if found is not None and not is_full:
        from bflnode.node.testnets.running.resuming import restart_command

        is_stopped_testnet = not is_running and home.is_in_testnet()
        print_summary(found, curve, restart_command(home.root.resolve().parent) if is_stopped_testnet else "")
        paragraph(f"--full lists the task's {len(answer)} files, and the command for each score.")
        return
    emit(answer, as_json, partial(_show_models, label=label, is_full=is_full))
    site = None if found is None else found.get("site")
    if site is not None and (site["status"] != "none" or site["cautions"] or "unscored_reason" in site):
        print_final_scores(site)


def _list_scores(number: str, home: "Home", as_json: bool, task: str) -> None:
    from bflnode.node.data.model_status import unfinished_text

    if number:
        raise click.UsageError("final scores are those after the last round: leave out the round.")
    with reading(home) as reader:
        found = _checked(home, reader.model(task=task))
    if (site := found.get("site")) is None:
        raise CommandError("final scores stay at the site: use --home at a node of version 0.6.0 or later")
    if not as_json:
        rounds = unfinished_text(found)
        paragraph(
            f"task {task_label(found['task_name'], found['task'])}" + f", unfinished after {rounds}" * bool(rounds)
        )
    emit(site, as_json, print_final_scores)


def _checked(home: "Home", found: "learning_types.Model") -> "learning_types.Model":
    """The model, with a caution for each stored model that no longer has its content id."""
    from bflnode.node.operations.errors import OperationError
    from bflnode.node.operations.results import site_weights

    site = found.get("site")
    if site is None or rpc_url() is not None:
        return found
    for kind in (PERSONALISED, LOCAL_ONLY):
        try:
            site_weights(home, found, kind)
        except OperationError as error:
            for cautions in (site["cautions"], found["cautions"]):
                cautions.append(f"Prediction fails, because {error}.")
    return found


def _show_models(rows: "list[learning_types.ModelLine]", label: Labels, is_full: bool) -> None:
    """All files, or the last ones."""
    if len(rows) > SHOWN_MODELS and not is_full:
        paragraph(f"{len(rows) - SHOWN_MODELS} earlier files are omitted: --full lists all")
        rows = rows[-SHOWN_MODELS:]
    table(
        ["model id", "origin", "stored", "bytes"],
        [(short(row["id"]), label.in_text(row["origin"]), row["is_stored"], row["size_bytes"]) for row in rows],
    )


@model.command(
    "get",
    epilog=examples(
        "bflnode model get -o mine.safetensors",
        "bflnode model get --client 3fa9 --round 3 -o theirs.safetensors",
        "bflnode model get --cluster 0 --rpc http://127.0.0.1:26657 --described -o model.safetensors",
        "bflnode model get --format onnx --which personalised -o model.onnx",
    ),
)
@choice_options
@click.option("-o", "--output", required=True, type=OwnPath(), help="Model file to write.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--described", is_flag=True, help="Embed the input shape, class names and preprocessing, for `bflnode.load_model`."
)
@click.option(
    "--compressed", is_flag=True, help="Write a client's compressed update as it was sent, for `bflnode proof check`."
)
@click.option(
    "--format",
    "form",
    type=click.Choice(list(_FORMAT_SUFFIXES)),
    default="safetensors",
    show_default=True,
    help=_FORMAT_HELP,
)
@click.option(
    "--prior",
    is_flag=True,
    help="Export the personalised model, adapted to the local dataset as for this node's predictions. It is outside "
    "the privacy guarantee: do not share it.",
)
@click.option(
    "--memory/--no-memory",
    default=None,
    help="With --prior: use this node's personalised weights instead of the shared ones. Default: on.",
)
@which_option("the shared model that the site last received")
@class_rates_option
@reading_options
@model_task_option
def model_get(
    output: Path,
    force: bool,
    described: bool,
    form: str,
    prior: bool,
    memory: bool | None,
    home: "Home",
    as_json: bool,
    compressed: bool = False,
    which: str = "",
    class_rates: str = "",
    **choice: Any,
) -> None:
    """Write any of a task's models, checked against its content id.

    By default this is the shared model that the site last received, without metadata; `bflnode model export` writes the
    model in service. The weights of a recipe task have the recipe's own tensor names, for `load_state_dict` or peft.
    """
    from bflnode.node.data.model_files import own_module

    url = rpc_url()
    check_which(which, prior or None, memory, choice)
    which = which_for_rates(class_rates, which, prior, choice)
    if (prior or which or class_rates) and (compressed or url is not None):
        option = "--prior" if prior else "--class-rates" if class_rates else "--which"
        raise click.UsageError(f"{option} cannot be used with --compressed or --rpc.")
    if memory is not None and not prior:
        raise click.UsageError("--memory and --no-memory need --prior.")
    if compressed and (described or form != "safetensors" or url is not None):
        raise click.UsageError("--compressed cannot be used with --described, --format or --rpc.")
    if url is None:
        found = find_model(home, decodes=not compressed, **choice)
        if compressed and "base_path" not in found:
            raise CommandError(f"the {found['origin']} is not a compressed update: leave out --compressed")
    else:
        with reading(home) as reader:
            found = reader.model(**choice)
    _check_format(found, form, prior)
    require_free(output, force)
    if which:
        found, which = _resolve_export(home, found, which)
    elif not prior and url is None:
        _mention_served(found)
    is_described = described or prior or bool(which or class_rates) or form != "safetensors"
    if url is None:
        content = _stored(found, _complete_description(home, found) if is_described else None)
    else:
        content = _fetched(url, found, is_described)
    try:
        runs_code = form != "safetensors" and not found["defines_inputs"]
        predictor = None
        if which and not found["defines_inputs"] and own_module(found) is None:
            found, content = _recipe_file(home, found, LOCAL_ONLY)
        elif class_rates:
            predictor = rated_predictor(home, found, which, class_rates)
            found["applied"] = predictor.applied
        elif which or prior or runs_code:
            predictor = site_predictor(home, found, None if which else prior, memory, which)
            found["applied"] = predictor.applied
        exported = _exported(home, found, content, form, predictor)
        if is_described and form == "safetensors" and url is None:
            _write_described(home, output, exported, includes_code=False)
        else:
            _write(output, exported)
    except ValueError as error:
        raise model_error(error) from error
    announce_model(found, as_json)
    answer = {**found, **(predictor.to_json() if predictor else {}), "output": str(output)}
    answer |= announce_rates(found, predictor, export_command(found) if url or compressed else "")
    if "base_path" in found and not compressed:
        answer["path"] = str(output)  # the decoded file is temporary
    answer |= announce_status(found, predictor) if is_described else {}
    emit(answer, as_json, lambda _: _print_written(output, found, predictor, is_personal=bool(prior or which)))
    if not (prior or which or url):
        _warn_of_local_tensors(home, found)
    if not (is_described or compressed or url or as_json):
        mention_export(found)


@model.command(
    "export",
    epilog=examples(
        "bflnode model export",
        "bflnode model export --home testnet -o heart.safetensors",
        "bflnode model export --task heart --which global -o heart.onnx",
    ),
)
@click.option("-o", "--output", type=OwnPath(), help="Model file to write; default: model.safetensors, .pt2 or .onnx.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--format",
    "form",
    type=click.Choice(list(_FORMAT_SUFFIXES)),
    help=f"{_FORMAT_HELP} Default: torch for a .pt2 file, onnx for an .onnx file, otherwise safetensors.",
)
@click.option(
    "--raw-images",
    is_flag=True,
    help="Put an own model's recorded transform into its ONNX or PyTorch export, which then takes uint8 images.",
)
@which_option("the model in service; the local-only model is written only if it is named here")
@click.option(
    "--wait",
    is_flag=True,
    help="Wait until the task has finished. Without --task: the newest task that you have published or approved.",
)
@no_code_option
@class_rates_option
@local_options
@model_task_option
def model_export(
    output: Path | None,
    force: bool,
    form: str | None,
    which: str,
    class_rates: str,
    home: "Home",
    as_json: bool,
    task: str,
    no_code: bool = False,
    raw_images: bool = False,
    wait: bool = False,
) -> None:
    """Write the model in service, with its classes and preprocessing.

    `bflnode.load_model(FILE)` and `bflnode model predict --model FILE` then predict without a node or its home. The
    file has this site's personalisation and class rates, and for tables its column mapping. `bflnode model get` writes
    the shared models, which have none of these. The global model's mapping omits cells that few persons have. The file
    states whether it has differential privacy, and whether its task was unfinished. An own model's safetensors file
    contains its code, which runs only with the user's trust: see `bflnode model code`.
    """
    from bflnode.node.data.model_files import own_module

    if form is None:
        suffix = output.suffix.lower() if output else ""
        form = next((name for name, usual in _FORMAT_SUFFIXES.items() if usual == suffix), "safetensors")
    output = output or Path(f"model{_FORMAT_SUFFIXES[form]}")
    if raw_images and form not in ("onnx", "torch"):
        raise click.UsageError("--raw-images is for an .onnx or .pt2 file: name one with -o, or leave it out.")
    which = which_for_rates(class_rates, which, False, {})
    if wait:
        require_free(output, force)
        task = wait_for_model(home, task)
    found = find_model(home, identifier="", client="", cluster=None, number="", task=task)
    _check_format(found, form, prior=False)
    options = ["-o", str(output), *["--format", form] * (form != "safetensors"), *["--force"] * force]
    options += ["--no-code"] * no_code + ["--raw-images"] * raw_images
    kind = _kind_to_export(found, which, options)
    require_free(output, force)
    is_adapted = found["has_prior"] or kind == LOCAL_ONLY or bool(class_rates) or form != "safetensors"
    try:
        predictor, has_mapping = None, False
        if found["defines_inputs"] or (is_adapted and own_module(found) is not None):
            if class_rates:
                predictor = rated_predictor(home, found, which, class_rates)
            else:
                predictor = site_predictor(home, found, None, None, which)
            found["applied"] = predictor.applied
            description = _complete_description(home, found)
            if found["defines_inputs"] and form == "safetensors":
                description = _with_column_mapping(description, predictor)
            content, has_mapping = _stored(found, description), bool(description.column_mapping)
        elif class_rates:
            raise CommandError("this task's model does not assume equal class rates: leave out --class-rates")
        else:
            found, content = _recipe_file(home, found, which)
        exported = _exported(home, found, content, form, predictor, raw_images=raw_images)
        has_code, has_site_mapping = False, False
        if form == "safetensors":
            written = _write_described(home, output, exported, includes_code=not no_code)
            has_code, has_site_mapping = bool(written.code), bool(written.site_mapping)
        else:
            _write(output, exported)
    except ValueError as error:
        raise model_error(error) from error
    announce_model(found, as_json)
    answer = {**found, **(predictor.to_json() if predictor else {}), **announce_rates(found, predictor)}
    answer |= {"output": str(output), "has_column_mapping": has_mapping or has_site_mapping, "has_code": has_code}
    answer |= announce_status(found, predictor)
    is_personal = kind == LOCAL_ONLY or (predictor is not None and predictor.is_personal)
    if predictor is not None and found["applied"]["kind"] == GLOBAL and found["applied"]["round"]:
        found["origin"] = f"global model of round {found['applied']['round']}"
    emit(answer, as_json, lambda _: _print_written(output, found, predictor, is_personal=is_personal))
    if not as_json:
        paragraph(f"Differential privacy: {answer['differential_privacy']}.")
    if answer["unfinished"] and home.is_in_testnet():
        warn(f"`bflnode testnet resume {shlex.quote(str(home.root.parent))}` finishes an interrupted trial.")
    if not is_personal:
        _warn_of_local_tensors(home, found)
    if has_mapping:
        warn("The file contains this site's column mapping, and reads tables with this site's names, units and codes.")
    if form == "safetensors" and found["defines_inputs"] and not as_json:
        click.echo(f"In Python: model = bflnode.load_model({str(output)!r})")
        if predictor is not None and (encoder := predictor.preprocessing.encoder) is not None:
            from bflnode.fl.encoders.store import encoder_notice

            click.echo(encoder_notice(encoder))


def _warn_of_local_tensors(home: "Home", found: "learning_types.Model") -> None:
    from bflnode.node.data._site_additions import has_local_tensors
    from bflnode.node.task_profile import Personalisation

    is_loop = found.get("personalisation") == Personalisation.LAST_MODEL
    if is_loop and has_local_tensors(home, found["architecture"], found["task"]):
        warn(
            "This site scores and predicts with its own personal layers or BatchNorm statistics. A shared model's "
            "file lacks them, and gives other results: `bflnode model export --which personalised` includes them."
        )


@command_errors()
def _kind_to_export(found: "learning_types.Model", which: str, options: list[str]) -> str:
    """`chosen_kind`. The local-only model must be asked for by name; the refusal repeats the command's `options`."""
    from bflnode.node.operations.local_models import chosen_kind
    from bflnode.node.operations.waiting import ignore

    kind = chosen_kind(found, which, ignore)
    if kind == LOCAL_ONLY and which != LOCAL_ONLY:
        federated = PERSONALISED if found["site"]["default"] == PERSONALISED else GLOBAL
        command = shlex.join(["bflnode", "model", "export", "--task", found["task"][:12], *options, "--which"])
        raise CommandError(
            "this site's best model is the local-only one, which was trained on its data alone and has no privacy "
            f"noise: export it with `{command} {LOCAL_ONLY}`, or the federated model with `{command} {federated}`"
        )
    return kind


def _with_column_mapping(description: "ModelDescription", predictor: "Predictor") -> "ModelDescription":
    """Add what `model predict` takes from the local dataset: its mapping, and its schema if the task has none."""
    from bflnode.fl.tables.loading import prediction_mapping
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tables.shared_mapping import omission_warning, shared_mapping

    dataset = predictor.dataset
    if dataset is None or not dataset.schema:
        return description
    if not description.schema and dataset.input_shape != predictor.input_shape:  # the table of another task
        return description
    schema = description.schema or dataset.schema.decode()
    columns = Schema.from_bytes(schema.encode())
    mapping, rare = shared_mapping(dataset, columns)
    if rare and predictor.is_personal:
        mapping = prediction_mapping(dataset.answers, columns)
        warn(f"The file may quote single persons' cells, from {', '.join(rare)} in the column mapping.")
    elif rare:
        warn(omission_warning(rare))
    return replace(description, schema=schema, column_mapping=mapping)


def mention_export(found: "learning_types.Model") -> None:
    """After a file without metadata, name the command whose file `bflnode.load_model` reads."""
    paragraph(
        with_home(
            f"The file has only weights. `bflnode model export --task {found['task'][:12]}` writes the model in "
            "service, with its classes and preprocessing. With --described, this file gets them."
        )
    )


def _exported(
    home: "Home",
    found: "learning_types.Model",
    content: bytes,
    form: str,
    predictor: "Predictor | None",
    *,
    raw_images: bool = False,
) -> bytes:
    """The file to write. The home keeps the fingerprint of any weights that are the site's own."""
    exported = _weights(content, predictor) if form == "safetensors" else _program(content, form, predictor, raw_images)
    if form == "safetensors" and "applied" in found:
        _record(home, found, exported, content if predictor else b"")
    elif form == "state-dict" and predictor is not None and (predictor.is_personal or predictor.rates):
        _record(home, found, predictor.personalised_file(content), content)
    return exported


def _print_written(
    output: Path, found: "learning_types.Model", predictor: "Predictor | None", *, is_personal: bool
) -> None:
    origin, label = found["origin"], found.get("model_label", found["architecture"])
    if is_personal:
        kind = found["applied"]["kind"]
        origin, label = site_model_text.model_name(kind), label if predictor is None else predictor.model.label
        reason = {LOCAL_ONLY: "no privacy noise", PERSONALISED: "personalised"}.get(kind, "adapted to this site")
        label += f"; {reason}: do not share it"
    elif predictor is not None and predictor.rates is not None:
        label += f"; it contains {predictor.rates.text(found['class_names'])}"
    click.echo(f"wrote {output}: {printable(origin)} ({printable(label)})")


@command_errors()
def _record(home: "Home", found: "learning_types.Model", file: bytes, shared: bytes) -> None:
    """Keep the fingerprint of a site's model, so that the gate recognises it in a later task."""
    from bflnode.node.operations.site_models import record_export

    record_export(home, found["task"], file, warn, shared)


def _mention_served(found: "learning_types.Model") -> None:
    """The released default exports the model that the site last received, which may have no final score."""
    site = found.get("site")
    if site is None or site["status"] != "scored" or site["served"] not in (GLOBAL, PERSONALISED, LOCAL_ONLY):
        return
    if site["served"] != GLOBAL or site["result"] != found["id"]:
        warn(
            "This is the shared model that the site last received, not the model in service: `bflnode model export` "
            "writes that, and `bflnode model list` shows the scores."
        )


@command_errors()
def _resolve_export(home: "Home", found: "learning_types.Model", which: str) -> "tuple[learning_types.Model, str]":
    """The chain's model to export, and `which` if the file is to hold a model of the site's own instead."""
    from bflnode.node.operations.local_models import chosen_kind, global_model
    from bflnode.node.operations.own_predictor import exported_kind

    kind = exported_kind(found, which)
    if kind != GLOBAL and (kind or found["has_prior"]):
        return found, which
    chosen_kind(found, which, warn)
    return global_model(home, found, warn) if kind == GLOBAL else found, ""


@command_errors()
def _recipe_file(home: "Home", found: "learning_types.Model", which: str) -> "tuple[learning_types.Model, bytes]":
    """The described file of a recipe's model that needs no personalisation, and so none of the recipe's code."""
    from bflnode.node.operations.own_predictor import recipe_file

    return recipe_file(home, found, which, warn)


def _check_format(found: "learning_types.Model", form: str, prior: bool) -> None:
    from bflnode.node.data.model_files import own_module

    if found["defines_inputs"]:
        if form == "state-dict":
            raise click.UsageError("a built-in model's file already has all its tensors: leave out --format.")
    elif form != "safetensors":
        if rpc_url() is not None:
            raise CommandError(f"--format {form} runs the recipe: use --home at a node that has approved it, not --rpc")
        refuse_recipe(found, f"--format {form}")
    elif prior and own_module(found) is None:
        raise click.UsageError("a recipe's model has no label prior: leave out --prior.")


def copy_model(found: "learning_types.Model", output: Path) -> None:
    """Write a model that a node has named to a file, and see that it is still the one that its id says.

    Raises:
        CommandError: it can't be written, or has changed.
    """
    _write(output, _stored(found, None))


def export_model(home: "Home", found: "learning_types.Model", output: Path, *, includes_code: bool = True) -> None:
    """Like `copy_model`, with the classes, schema, preprocessing and an own model's code in the file's metadata."""
    _write_described(home, output, _stored(found, _complete_description(home, found)), includes_code=includes_code)


def _write_described(home: "Home", output: Path, content: bytes, *, includes_code: bool) -> "ModelDescription":
    """Write a described file, say what it has beside the weights, and return its description."""
    from bflnode.fl.models.model_file import _description_in, _storable
    from bflnode.node.data._site_additions import site_notices
    from bflnode.node.data.model_files import with_description

    description = _description_in(content)
    if includes_code and (description := carrying_code(home, description)).code:
        content = with_description(content, description)
    _write(output, _storable(content))
    for notice in site_notices(description):
        warn(notice)
    announce_code(description, output)
    return description


def _complete_description(home: "Home", found: "learning_types.Model") -> "ModelDescription":
    from bflnode.node.commands.datasets.data import data_sets
    from bflnode.node.data.model_files import complete_description
    from bflnode.node.operations._file_contents import global_description
    from bflnode.node.privacy.datasets._class_sources import class_name_files

    return global_description(home, found, complete_description(found, class_name_files(home, data_sets(home), found)))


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
    from bflnode.fl.models.model_file import ModelFileError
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


def _weights(content: bytes, predictor: "Predictor | None") -> bytes:
    """A model's file; with a predictor, the personalised weights with the file's description and their own id."""
    if predictor is None:
        return content
    warn_of_absent_classes(predictor, _SHARED_EXPORT)
    return predictor.personalised_file(content)


def _program(content: bytes, form: str, predictor: "Predictor | None", raw_images: bool) -> bytes:
    """The file of a program, made of a model's described file."""
    from bflnode.fl.serving._export_about import input_statement
    from bflnode.node.data.model_files import export_program

    if sys.stderr.isatty():
        click.echo("exporting the model; with an encoder this takes about half a minute", err=True)
    if predictor is None:
        program = export_program(content, form)
    else:
        warn_of_absent_classes(predictor, _SHARED_EXPORT)
        if warning := predictor._scaling_warning(form):
            warn(warning)
        program = predictor.export(content, form, raw_images=raw_images)
    if statement := input_statement(program, form):
        click.echo(statement, err=True)
    return program


def _write(output: Path, content: bytes) -> None:
    from bflnode.storage.durable import atomic_file

    try:
        with atomic_file(output) as file:
            file.write(content)
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}") from error
