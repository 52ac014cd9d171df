"""The command `model code`, and the options for the code in a model file."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.fl.support.characters import is_visible
from bflnode.node.cli.console.options import CommandError, OwnPath, examples, json_option
from bflnode.node.cli.console.output import emit

from .predictor import warn

if TYPE_CHECKING:
    from bflnode.fl.models.model_file import ModelDescription
    from bflnode.node.config.home import Home

no_code_option = click.option(
    "--no-code", is_flag=True, help="Leave an own model's code out of the file, which then needs the recipe's folder."
)

trust_option = click.option(
    "--trust",
    default="",
    metavar="HASH",
    help="Run the code in the --model file, without a sandbox, if it has this hash. `bflnode model code` shows both.",
)


@click.command(
    "code", epilog=examples("bflnode model code model.safetensors", "bflnode model code model.safetensors -o review")
)
@click.argument("file", type=OwnPath())
@click.option("-o", "--output", type=OwnPath(), metavar="FOLDER", help="Unpack the code into this new or empty folder.")
@json_option
def model_code(file: Path, output: Path | None, as_json: bool) -> None:
    """Show the code in an own model's file and its hash, without running it.

    After your review, the hash lets that code run: give it as `trust` to `bflnode.load_model`, or as --trust to
    `bflnode model predict`. An unpacked folder is a recipe. Control characters are shown as escapes. Python files are
    decoded and divided into lines as Python does.
    """
    from bflnode.fl.recipes.source_text import review_warnings

    digest, files = _read(file)
    if output is not None:
        _unpack(files, output)
    texts = {name: _text(name, content) for name, content in files.items()}
    answer = {"hash": digest, "files": texts, "output": output and str(output)}
    emit(answer, as_json, lambda _: _show(texts, digest, output))
    if binary := [name for name, text in texts.items() if text is None]:
        warn(f"The code has files that are not text, and it may run or unpickle them: {', '.join(binary)}.")
    for name, content in files.items():
        for warning in review_warnings(name, content):
            warn(f"{_escaped(name)} {warning}.")


def _read(file: Path) -> tuple[str, dict[str, bytes]]:
    from bflnode.fl.data.manifest import ManifestError
    from bflnode.fl.models.model_file import ModelFileError, read_model
    from bflnode.node.models.model_code import code_files, described_recipe
    from bflnode.node.models.model_files import read_model_file
    from bflnode.node.task_profile import defines_inputs

    try:
        description = read_model(read_model_file(file))[1]
        if description is None:
            raise CommandError(f"{file} has only weights, and no code: `bflnode model export` writes a complete file")
        if defines_inputs(description.architecture):
            raise CommandError(f"{file} is a built-in model, which has no code")
        spec = described_recipe(description)
        if not description.code:
            raise CommandError(
                f"{file} does not contain its code: get the folder of recipe {spec.name} ({spec.digest[:12]}) from the "
                "task's requester, or a file from `bflnode model export` at a site"
            )
        return spec.digest, code_files(spec, description.code)
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}: give a file from `bflnode model export`") from error
    except ManifestError as error:
        raise CommandError(f"{file} cannot be loaded: {error}") from error
    except ModelFileError as error:
        raise CommandError(f"{file} {error}") from error


def _unpack(files: dict[str, bytes], folder: Path) -> None:
    from bflnode.fl.recipes.carried_code import write_files

    try:
        if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
            raise CommandError(f"{folder} exists, and is not an empty folder: choose another name")
        write_files(files, folder)
    except OSError as error:
        raise CommandError(f"cannot write {error.filename or folder}: {error.strerror}") from error


def _text(name: str, content: bytes) -> str | None:
    from bflnode.fl.recipes.source_text import source_text

    try:
        return source_text(name, content)
    except UnicodeDecodeError:
        return None


def _show(texts: dict[str, str | None], digest: str, output: Path | None) -> None:
    """Lines are numbered, so that no file's text can pass for a heading or for the hash."""
    from bflnode.fl.recipes.source_text import source_lines

    for name, text in texts.items():
        if output is not None:
            click.echo(f"wrote {_escaped(str(output / name))}")
            continue
        click.echo(f"==> {_escaped(name)}{' (not text)' * (text is None)} <==")
        lines = (line.rstrip("\r\n") for line in source_lines((text or "").removeprefix("\N{BOM}")))
        for number, line in enumerate(lines, 1):
            click.echo(f"{number:5}  {_escaped(line)}".rstrip())
    click.echo(f"hash: {digest}")


def _escaped(text: str) -> str:
    shown = "".join(one if is_visible(one) else ascii(one)[1:-1] for one in text)
    encoding = sys.stdout.encoding or "ascii"
    return shown.encode(encoding, "backslashreplace").decode(encoding)


def carrying_code(home: "Home", description: "ModelDescription") -> "ModelDescription":
    """The description with its recipe's code, or a warning that names the folder to keep."""
    from bflnode.node.models.model_code import with_code

    description, warning = with_code(description, home)
    if warning:
        warn(warning)
    return description


def announce_code(description: "ModelDescription", file: Path) -> None:
    """Say on standard error that a written file contains code."""
    from bflnode.node.models.model_code import code_notice

    if notice := code_notice(description, file, "--no-code"):
        click.echo(notice, err=True)
