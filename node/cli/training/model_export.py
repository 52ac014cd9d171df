"""The commands `model get` and `model export`, which choose a model and write it to a file."""

import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED, SiteModels
from bflnode.node.cli.console.options import (
    CommandError,
    OwnPath,
    command_errors,
    examples,
    local_options,
    reading,
    reading_options,
    require_free,
    rpc_url,
)
from bflnode.node.cli.console.output import emit, paragraph, printable
from bflnode.node.reports import site_model_text

from .chosen_model import (
    announce_model,
    choice_options,
    described_option,
    find_model,
    model_task_option,
    refuse_foreign_default,
    refuse_recipe,
)
from .class_rates import (
    announce_rates,
    class_rates_option,
    export_command,
    fitted_to_format,
    rated_predictor,
    which_for_rates,
)
from .model_code import no_code_option
from .model_files import (
    exported_file,
    fetched_file,
    file_description,
    stored_file,
    warn_of_local_tensors,
    write_described,
    write_file,
)
from .predictor import announce_status, check_which, model_error, site_predictor, warn, which_option
from .task_wait import wait_for_model

if TYPE_CHECKING:
    from bflnode.node.actions.prediction.predictor import Predictor
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home

FORMAT_SUFFIXES = {"safetensors": ".safetensors", "state-dict": ".safetensors", "torch": ".pt2", "onnx": ".onnx"}
"""The export formats, with the suffixes of their files."""

FORMAT_HELP = (
    "Export format: safetensors holds the exchanged weights; state-dict adds an own model's frozen ones, for "
    "`load_state_dict`; torch and onnx are standalone models that take images, "
    "table values or tokenized text, contain the encoder, and run without bflnode."
)

_NOT_COMPARED = (
    "The file is replaced by a model that this site has not scored yet, and so has not compared with an earlier "
    "task's: --wait waits for the scores, and --task writes an earlier task's model again."
)


@click.command(
    "get",
    epilog=examples(
        "bflnode model get -o mine.safetensors",
        "bflnode model get --client 3fa9 --round 3 -o theirs.safetensors",
        "bflnode model get --cluster 0 --rpc http://127.0.0.1:26657 -o model.safetensors",
        "bflnode model get --format onnx --which personalised -o model.onnx",
    ),
)
@choice_options
@click.option("-o", "--output", required=True, type=OwnPath(), help="Model file to write.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@described_option
@click.option(
    "--compressed", is_flag=True, help="Write a client's compressed update as it was sent, for `bflnode proof check`."
)
@click.option(
    "--format",
    "form",
    type=click.Choice(list(FORMAT_SUFFIXES)),
    default="safetensors",
    show_default=True,
    help=FORMAT_HELP,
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
    described: bool | None,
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

    By default this is the shared model that the site last received; `bflnode model export` writes the model in service.
    The weights of a recipe task have the recipe's own tensor names; --format state-dict gives them with the class
    rates, for `load_state_dict`.
    """
    from bflnode.fl.data.class_counts import pooled_rates
    from bflnode.fl.models.model_file import without_description
    from bflnode.node.models.model_files import own_module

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
    if described is False and (prior or which or class_rates or form != "safetensors"):
        raise click.UsageError("--raw cannot be used with --prior, --which, --class-rates or --format.")
    if url is None:
        found = find_model(home, decodes=not compressed, which=which or None, **choice)
        if compressed and "base_path" not in found:
            raise CommandError(f"the {found['origin']} is not a compressed update: leave out --compressed")
    else:
        with reading(home) as reader:
            found = reader.model(**choice)
        if "refusal" in found:
            raise CommandError(found["refusal"])
    _check_format(found, form, prior)
    require_free(output, force)
    if which:
        found, which = _resolve_export(home, found, which)
    elif not prior and url is None:
        _mention_served(found)
    is_described = described is not False and not compressed
    if url is None:
        content = stored_file(found, file_description(home, found) if is_described else None)
    else:
        content = fetched_file(url, found, is_described)
    try:
        runs_code = form != "safetensors" and not found["defines_inputs"]
        predictor = None
        if which and not found["defines_inputs"] and own_module(found) is None:
            found, content = _recipe_file(home, found, LOCAL_ONLY)
        elif class_rates:
            predictor = rated_predictor(home, found, which, class_rates)
            found["applied"] = predictor.applied
        elif which or prior or runs_code:
            predictor = fitted_to_format(site_predictor(home, found, None if which else prior, memory, which), form)
            found["applied"] = predictor.applied
        exported = exported_file(home, found, content, form, predictor)
        is_private = bool(which) or predictor is not None or _may_be_of_one_site(found, choice)
        if is_described and form == "safetensors":
            write_described(home, output, exported, includes_code=False, is_private=is_private)
        else:
            write_file(output, exported, is_private=is_private)
    except ValueError as error:
        raise model_error(error) from error
    announce_model(found, as_json)
    answer = {**found, **(predictor.to_json() if predictor else {}), "output": str(output)}
    fetched = None if url is None else pooled_rates(without_description(content))
    answer |= announce_rates(found, predictor, export_command(found) if url or compressed else "", fetched)
    if "base_path" in found and not compressed:
        answer["path"] = str(output)  # the decoded file is temporary
    answer |= announce_status(found, predictor) if is_described else {}
    emit(answer, as_json, lambda _: _print_written(output, found, predictor, is_personal=bool(prior or which)))
    if not (prior or which or url):
        warn_of_local_tensors(home, found)


@click.command(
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
    type=click.Choice(list(FORMAT_SUFFIXES)),
    help=f"{FORMAT_HELP} Default: torch for a .pt2 file, onnx for an .onnx file, otherwise safetensors.",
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
    file has this site's personalisation and class rates, and for tables its column mapping. With --which global, every
    site gets the same weights and the pooled class rates, and the mapping omits cells that few persons have. The file
    states whether it has differential privacy, and whether its task was unfinished. An own model's safetensors file
    contains its code, which runs only with the user's trust: see `bflnode model code`.
    """
    from bflnode.node.actions.prediction.file_contents import with_mapping
    from bflnode.node.actions.waiting import ignore
    from bflnode.node.models.model_files import own_module

    if form is None:
        suffix = output.suffix.lower() if output else ""
        form = next((name for name, usual in FORMAT_SUFFIXES.items() if usual == suffix), "safetensors")
    output = output or Path(f"model{FORMAT_SUFFIXES[form]}")
    if raw_images and form not in ("onnx", "torch"):
        raise click.UsageError("--raw-images is for an .onnx or .pt2 file: name one with -o, or leave it out.")
    which = which_for_rates(class_rates, which, False, {})
    is_default = not (which or task)
    if wait:
        require_free(output, force)
        task = wait_for_model(home, task, which)
    found = find_model(home, which=which, identifier="", client="", cluster=None, number="", task=task)
    if is_default:
        refuse_foreign_default(home, found)
    _check_format(found, form, prior=False)
    options = ["-o", str(output), *["--format", form] * (form != "safetensors"), *["--force"] * force]
    options += ["--no-code"] * no_code + ["--raw-images"] * raw_images
    kind = _kind_to_export(found, which, options)
    require_free(output, force)
    site = found.get("site")
    if output.exists() and site is not None and _is_unscored(site):
        warn(_NOT_COMPARED)
    is_adapted = found["has_prior"] or kind == LOCAL_ONLY or bool(class_rates) or form != "safetensors"
    try:
        predictor = None
        if found["defines_inputs"] or (is_adapted and own_module(found) is not None):
            if class_rates:
                predictor = rated_predictor(home, found, which, class_rates)
            else:
                predictor = site_predictor(home, found, None, None, which)
                predictor = fitted_to_format(predictor.as_shared(), form) if which == GLOBAL else predictor
            found["applied"] = predictor.applied
            on_omission = warn if form == "safetensors" and not predictor.is_personal else ignore
            description = file_description(home, found, on_omission)
            if (
                found["defines_inputs"]
                and form == "safetensors"
                and not description.schema
                and (table := predictor._table())
            ):
                description = with_mapping(description, table, on_omission)
            content = stored_file(found, description)
        elif class_rates:
            raise CommandError("this task's model does not assume equal class rates: leave out --class-rates")
        else:
            found, content = _recipe_file(home, found, which)
        exported = exported_file(home, found, content, form, predictor, raw_images=raw_images)
        has_code, has_mapping = False, False
        if form == "safetensors":
            written = write_described(home, output, exported, includes_code=not no_code)
            has_code, has_mapping = bool(written.code), bool(written.column_mapping or written.site_mapping)
        else:
            write_file(output, exported)
    except ValueError as error:
        raise model_error(error) from error
    announce_model(found, as_json)
    answer = {**found, **(predictor.to_json() if predictor else {}), **announce_rates(found, predictor)}
    answer |= {"output": str(output), "has_column_mapping": has_mapping, "has_code": has_code}
    answer |= announce_status(found, predictor)
    is_personal = kind == LOCAL_ONLY or (predictor is not None and predictor.is_personal)
    if (
        predictor is not None
        and found["applied"]["kind"] == GLOBAL
        and found["applied"]["round"]
        and "group" not in found
    ):
        found["origin"] = f"global model of round {found['applied']['round']}"
    emit(answer, as_json, lambda _: _print_written(output, found, predictor, is_personal=is_personal))
    if not as_json:
        paragraph(f"Differential privacy: {answer['differential_privacy']}.")
        if site is not None:
            score = site_model_text.written_score_text(site, found.get("applied"))
            previous = "" if which or class_rates else site_model_text.previous_text(site)  # of the model in service
            for text in filter(None, (score, previous)):
                paragraph(text)
    if answer["unfinished"] and home.is_in_testnet():
        resume = f"bflnode testnet resume {shlex.quote(str(home.root.parent))}"
        warn(f"If this testnet is a trial that was interrupted, `{resume}` finishes it.")
    if not is_personal:
        warn_of_local_tensors(home, found)
    if form == "safetensors" and found["defines_inputs"] and not as_json:
        click.echo(f"In Python: model = bflnode.load_model({str(output)!r})")
        if predictor is not None and (encoder := predictor.preprocessing.encoder) is not None:
            from bflnode.fl.encoders.store import encoder_notice

            click.echo(encoder_notice(encoder))


def _may_be_of_one_site(found: "learning_types.Model", choice: dict[str, Any]) -> bool:
    """Whether the chosen model can be a single site's update, as the model of a cluster with one site is."""
    is_selected = bool(choice["client"] or choice["identifier"]) or choice["cluster"] is not None
    return is_selected or "has_group_model" in found.get("site", ())


@command_errors()
def _kind_to_export(found: "learning_types.Model", which: str, options: list[str]) -> str:
    """`chosen_kind`. The local-only model must be asked for by name; the refusal repeats the command's `options`."""
    from bflnode.node.actions.prediction.local_models import chosen_kind
    from bflnode.node.actions.waiting import ignore

    kind = chosen_kind(found, which, ignore)
    if kind == LOCAL_ONLY and which != LOCAL_ONLY:
        federated = PERSONALISED if found["site"]["default"] == PERSONALISED else GLOBAL
        command = shlex.join(["bflnode", "model", "export", "--task", found["task"][:12], *options, "--which"])
        raise CommandError(
            "this site's best model is the local-only one, which was trained on its data alone and has no privacy "
            f"noise: export it with `{command} {LOCAL_ONLY}`, or the federated model with `{command} {federated}`"
            + f". A model that you share should be the global one (--which {GLOBAL})"
            * (federated != GLOBAL)
        )
    return kind


def _print_written(
    output: Path, found: "learning_types.Model", predictor: "Predictor | None", *, is_personal: bool
) -> None:
    origin, label = found["origin"], found["model_label"]
    if is_personal:
        kind = found["applied"]["kind"]
        origin, label = site_model_text.model_name(kind), label if predictor is None else predictor.model.label
        reason = {LOCAL_ONLY: "no privacy noise", PERSONALISED: "personalised"}.get(
            kind, "with this site's class rates"
        )
        label += f"; {reason}: do not share it"
    elif predictor is not None and predictor.rates is not None:
        label += f"; it contains {predictor.rates.text(found['class_names'])}"
    click.echo(f"wrote {output}: {printable(origin)} ({printable(label)})")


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
    from bflnode.node.actions.prediction.local_models import chosen_kind, global_model
    from bflnode.node.actions.prediction.own_predictor import exported_kind

    kind = exported_kind(found, which)
    if kind != GLOBAL and (kind or found["has_prior"]):
        return found, which
    chosen_kind(found, which, warn)
    return global_model(home, found, warn) if kind == GLOBAL else found, ""


@command_errors()
def _recipe_file(home: "Home", found: "learning_types.Model", which: str) -> "tuple[learning_types.Model, bytes]":
    """The described file of a recipe's model that needs no personalisation, and so none of the recipe's code."""
    from bflnode.node.actions.prediction.own_predictor import recipe_file

    return recipe_file(home, found, which, warn)


def _check_format(found: "learning_types.Model", form: str, prior: bool) -> None:
    from bflnode.node.models.model_files import own_module

    if found["defines_inputs"]:
        if form == "state-dict":
            raise click.UsageError("a built-in model's file already has all its tensors: leave out --format.")
    elif form != "safetensors":
        if rpc_url() is not None:
            raise CommandError(f"--format {form} runs the recipe: use --home at a node that has approved it, not --rpc")
        refuse_recipe(found, f"--format {form}")
    elif prior and own_module(found) is None:
        raise click.UsageError("a recipe's model has no label prior: leave out --prior.")


def _is_unscored(site: SiteModels) -> bool:
    from bflnode.node.reports.site_scores import is_scoring

    return is_scoring(site) and not site["scores"]
