"""Opens the exported file of `model predict --model`, which needs no home."""

from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from bflnode.node.cli.console.options import CommandError

from .predictor import warn

if TYPE_CHECKING:
    from bflnode.fl.models.model_file import ModelDescription
    from bflnode.fl.serving.loaded_model import LoadedModel

_HOME_OPTIONS = frozenset(
    {"home", "task", "which", "identifier", "client", "cluster", "number", "prior", "no_prior", "memory", "no_memory"}
)
"""The parameters that choose among a home's models."""


def open_export(path: Path, class_rates: str, trust: str = "") -> "LoadedModel":
    """Load a model, whose code needs the hash `trust`; raises `OSError` or `ValueError` for an unusable file."""
    from bflnode.fl.data.class_rates import EQUAL, SITE, equal_rates_notice
    from bflnode.fl.models.model_file import ModelFileError, read_model
    from bflnode.node.models.model_code import checked_trust
    from bflnode.node.models.model_files import load_model, read_model_file
    from bflnode.node.task_profile import defines_inputs

    refuse_home_options()
    trust = checked_trust(trust)
    if path.is_dir():
        raise CommandError(f"{path} is a folder: give a file from `bflnode model export`, or a node's home as --home")
    if class_rates == SITE:
        raise click.UsageError("--class-rates site needs a home: with --model, give CLASS=RATE,... or equal.")
    try:
        description = read_model(read_model_file(path))[1]
    except ModelFileError:
        return load_model(path, "")  # its error names the file and the remedy
    if description is None:
        raise CommandError(f"{path} has only weights: `bflnode model export` writes a file for --model")
    if not defines_inputs(description.architecture):
        _require_trust(path, description, trust)
    elif trust:
        raise click.UsageError(f"{path} is a built-in model, which has no code: leave out --trust.")
    if description.class_rates is None and class_rates:
        raise CommandError(f"{path} states no class rates to replace: leave out --class-rates")
    if description.class_rates and description.class_rates.source == EQUAL and not class_rates:
        warn(equal_rates_notice("--class-rates CLASS=RATE,... sets other rates"))
    return load_model(path, "", class_rates=class_rates or description.class_rates, trust=trust)


def _require_trust(path: Path, description: "ModelDescription", trust: str) -> None:
    from bflnode.fl.models.model_file import ModelFileError
    from bflnode.node.models.model_code import code_files, review_command

    spec = description._manifest.recipe
    if spec is None or not description.code or not (spec.module or spec.loop):
        raise CommandError(
            f"{path} needs its recipe's code, which it lacks or --model cannot run: give --home of a node that has "
            f"approved the recipe instead, or call bflnode.load_model({str(path)!r}, recipe=FOLDER) in Python"
        )
    if not trust:
        try:
            code_files(spec, description.code)
        except ModelFileError as error:
            raise CommandError(f"{path} {error}") from error
        raise CommandError(
            f"{path} contains code that would run with your rights: review it with `{review_command(path)}`, then add "
            f"--trust {spec.digest}"
        )


def refuse_home_options() -> None:
    """Refuse the options that choose among a home's models, which `--model` replaces."""
    context = click.get_current_context()
    given = [
        option.opts[0]
        for option in context.command.params
        if option.name in _HOME_OPTIONS and context.get_parameter_source(option.name) is ParameterSource.COMMANDLINE
    ]
    if given:
        raise click.UsageError(f"--model chooses the model by itself: leave out {', '.join(given)}.")
