"""The model that `model curves` and `model importance` inspect: a task's model in a home, or an exported file."""

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import CommandError, Function, OwnPath, rpc_url
from bflnode.node.cli.console.output import printable
from bflnode.node.models.model_identity import origin_text

from .chosen_model import find_model

if TYPE_CHECKING:
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tensors.weights import Tensors
    from bflnode.node.config.home import Home

_Result = TypeVar("_Result")


@dataclass(frozen=True, slots=True, kw_only=True)
class InspectedModel:
    """A model of a table.

    Attributes:
        kind: the name of its architecture.
        identity: the JSON keys that name it.
        title: its task or its file, for a figure's title.
        source: its origin, for people.
        curves_command: the command that draws its curves, in backticks.
    """

    tensors: "Tensors"
    schema: "Schema"
    kind: str
    identity: Mapping[str, Any]
    title: str
    source: str
    curves_command: str

    def inspect(self, function: "Callable[[Tensors, Schema], _Result]") -> _Result:
        """Apply a function that raises `ValueError` for a model that it cannot describe."""
        try:
            return function(self.tensors, self.schema)
        except ValueError as error:
            raise CommandError(printable(f"cannot read the {self.identity['origin']}: {error}")) from error

    def announce(self, as_json: bool) -> None:
        """Name the model on standard error. JSON output names it already."""
        if not as_json:
            click.echo(f"using {self.source}", err=True)


def model_file_option(function: Function) -> Function:
    """`--model FILE`."""
    text = "Inspect this file from `bflnode model export`, without a node or its home."
    return click.option("--model", "model_file", type=OwnPath(), metavar="FILE", help=text)(function)


def table_model(
    home: "Home", purpose: str, kinds: Sequence[str], file: Path | None, choice: Mapping[str, Any]
) -> InspectedModel:
    """The model in `file`, or else the chosen model of the home. It must have one of these architectures."""
    from bflnode.node.models.model_files import task_model_of
    from bflnode.node.models.table_model import read_table_model

    if rpc_url() is not None:
        raise click.UsageError(
            f"this command reads the model from {'--model' if file else 'this home'}: leave out --rpc."
        )
    if file is not None:
        return _exported(file, kinds)
    found = find_model(home, **choice)
    if (kind := found["architecture"].partition("/")[0]) not in kinds or not found["schema"]:
        wanted = " or ".join(f'"{one}"' for one in kinds)
        raise CommandError(
            f"{purpose} needs architecture = {wanted}, and task {printable(found['task_name'])} has "
            f"{printable(task_model_of(found).label)}: choose another with --task"
        )
    try:
        tensors, schema = read_table_model(found)
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot read the {found['origin']}: {error}") from error
    return InspectedModel(
        tensors=tensors,
        schema=schema,
        kind=kind,
        identity={"id": found["id"], "task": found["task"], "origin": found["origin"]},
        title=f"task {found['task_name']}",
        source=origin_text(found),
        curves_command=with_home(f"`bflnode model curves --task {found['task'][:12]}`"),
    )


def _exported(path: Path, kinds: Sequence[str]) -> InspectedModel:
    from bflnode.fl.models.model_file import ModelFileError
    from bflnode.node.models.model_status import unfinished_warning
    from bflnode.node.models.table_model import read_exported_table_model

    from .exported_model import refuse_home_options

    refuse_home_options()
    if path.is_dir():
        raise CommandError(f"{path} is a folder: give a file from `bflnode model export`, or a node's home as --home")
    try:
        tensors, schema, about = read_exported_table_model(path, kinds)
    except OSError as error:
        raise CommandError(printable(f"cannot read {path} ({error.strerror}): check the path")) from error
    except ValueError as error:
        fault = str(error) if isinstance(error, ModelFileError) else f"cannot be loaded: {error}"
        if path.suffix.lower() in (".onnx", ".pt2"):
            fault = "is for ONNX Runtime or torch.export: give the file of `bflnode model export -o model.safetensors`"
        raise CommandError(printable(f"{path} {fault}")) from error
    if about.unfinished:
        click.echo(f"? {unfinished_warning(printable(about.unfinished))}", err=True)
    origin = about.origin or f"model {about.id}"
    status = {"differential_privacy": about.differential_privacy, "unfinished": about.unfinished}
    return InspectedModel(
        tensors=tensors,
        schema=schema,
        kind=about.architecture.partition("/")[0],
        identity={"id": about.id, "task": None, "origin": origin, **status},
        title=path.name,
        source=printable(origin),
        curves_command=printable(f"`bflnode model curves --model {shlex.quote(str(path))}`"),
    )
