"""Reads, converts and writes the model files of `model get`, `model export` and `task result`."""

import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.node.actions.waiting import ignore
from bflnode.node.cli.console.options import CommandError, command_errors, rpc_token_file

from .chosen_model import path_of
from .model_code import announce_code, carrying_code
from .predictor import warn, warn_of_absent_classes

if TYPE_CHECKING:
    from bflnode.fl.models.model_file import ModelDescription
    from bflnode.node.actions.prediction.predictor import Predictor
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.support.wait_notices import Notify

SHARED_EXPORT = "bflnode model get -o FILE"


def copy_model(found: "learning_types.Model", output: Path) -> None:
    """Write a model that a node has named to a file, and see that it is still the one that its id says.

    Raises:
        CommandError: it can't be written, or has changed.
    """
    write_file(output, stored_file(found, None), is_private=False)


def export_model(
    home: "Home",
    task: "learning_types.Task",
    found: "learning_types.Model",
    output: Path,
    *,
    includes_code: bool,
    includes_mapping: bool,
) -> None:
    """Like `copy_model`, with the classes, schema, preprocessing and an own model's code in the file's metadata."""
    description = file_description(home, found, warn if includes_mapping else ignore, task)
    content = stored_file(found, description if includes_mapping else replace(description, column_mapping=""))
    write_described(home, output, content, includes_code=includes_code, is_private=False)


def warn_of_local_tensors(home: "Home", found: "learning_types.Model") -> None:
    """Warn if a shared model's file lacks the personal layers or BatchNorm statistics that this site predicts with."""
    from bflnode.node.models.site_additions import has_local_tensors
    from bflnode.node.task_profile import Personalisation

    is_last = found["personalisation"] == Personalisation.LAST_MODEL
    if is_last and not found["defines_inputs"] and has_local_tensors(home, found["architecture"], found["task"]):
        warn(
            "This site scores and predicts with its own personal layers or BatchNorm statistics. A shared model's "
            "file lacks them, and gives other results: `bflnode model export --which personalised` includes them."
        )


def write_described(
    home: "Home", output: Path, content: bytes, *, includes_code: bool, is_private: bool = True
) -> "ModelDescription":
    """Write a described file, say what it has beside the weights, and return its description."""
    from bflnode.fl.models.model_file import description_in, storable
    from bflnode.node.models.model_files import with_description
    from bflnode.node.models.site_additions import site_notices

    description = description_in(content)
    if includes_code and (description := carrying_code(home, description)).code:
        content = with_description(content, description)
    write_file(output, storable(content), is_private=is_private or bool(description.column_mapping))
    for notice in site_notices(description):
        warn(notice)
    announce_code(description, output)
    return description


def file_description(
    home: "Home", found: "learning_types.Model", notify: "Notify" = ignore, task: "learning_types.Task | None" = None
) -> "ModelDescription":
    """The metadata for a shared model's file, including its class names, schema and this site's column mapping.

    A caller that has the home's reader open gives the `task`, because a stopped node's files allow only one reader.
    """
    from bflnode.node.actions.prediction.file_contents import global_description
    from bflnode.node.cli.datasets.data import data_sets
    from bflnode.node.models.class_sources import class_name_files
    from bflnode.node.models.model_files import complete_description

    description = complete_description(found, class_name_files(home, data_sets(home), found))
    return global_description(home, found, description, notify, task=task)


def stored_file(found: "learning_types.Model", described: "ModelDescription | None") -> bytes:
    """The file of a model that is on this disk."""
    from bflnode.node.models.model_files import content_id, with_description

    try:
        weights = Path(path_of(found)).read_bytes()
    except OSError as error:
        raise CommandError(f"cannot read {found['path']}: {error.strerror}") from error
    if content_id(weights) != found["id"]:
        raise CommandError(f"{found['path']} changed while it was copied: try again")
    return weights if described is None else with_description(weights, described)


def fetched_file(url: str, found: "learning_types.Model", is_described: bool) -> bytes:
    """The file of a model that a node elsewhere has named."""
    from bflnode.fl.models.model_file import ModelFileError
    from bflnode.node.api.client import fetch_model
    from bflnode.node.api.token import token_for_url
    from bflnode.node.models.model_files import checked_model

    content = fetch_model(url, token_for_url(rpc_token_file()), identifier=found["id"], task=found["task"])
    try:
        weights, said = checked_model(content)
    except ModelFileError as error:
        raise CommandError(f"the model from {url} {error}") from error
    if said is None or said.id != found["id"]:
        raise CommandError(f"{url} sent a model other than {found['id']}: ask another node")
    return content if is_described else weights


def exported_file(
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


@command_errors()
def _record(home: "Home", found: "learning_types.Model", file: bytes, shared: bytes) -> None:
    """Keep the fingerprint of a site's model, so that the gate recognises it in a later task."""
    from bflnode.node.actions.prediction.fingerprints import record_export

    record_export(home, found["task"], file, warn, shared)


def _weights(content: bytes, predictor: "Predictor | None") -> bytes:
    """A model's file; with a predictor, the personalised weights with the file's description and their own id."""
    if predictor is None:
        return content
    warn_of_absent_classes(predictor, SHARED_EXPORT)
    return predictor.personalised_file(content)


def _program(content: bytes, form: str, predictor: "Predictor | None", raw_images: bool) -> bytes:
    """The file of a program, made of a model's described file."""
    from bflnode.fl.serving.export.about import input_statement
    from bflnode.node.models.model_files import export_program

    if sys.stderr.isatty():
        click.echo("exporting the model; with an encoder this takes about half a minute", err=True)
    if predictor is None:
        program = export_program(content, form)
    else:
        warn_of_absent_classes(predictor, SHARED_EXPORT)
        if warning := predictor._scaling_warning(form):
            warn(warning)
        program = predictor.export(content, form, raw_images=raw_images)
    if statement := input_statement(program, form):
        click.echo(statement, err=True)
    return program


def write_file(output: Path, content: bytes, *, is_private: bool = True) -> None:
    """Write a file atomically; raises `CommandError` if that fails."""
    from bflnode.storage.durable import atomic_file

    try:
        with atomic_file(output, is_private=is_private) as file:
            file.write(content)
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}") from error
