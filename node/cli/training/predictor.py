"""The options and warnings about personalisation that `model eval`, `model predict` and `model get` share."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.site_model_types import CHOICES
from bflnode.node.cli.console.options import CommandError, Function, command_errors
from bflnode.node.cli.console.output import printable
from bflnode.node.reports.site_model_text import global_model_options, is_result_suitable

if TYPE_CHECKING:
    from bflnode.node.actions.prediction.predictor import Predictor
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home


def which_option(default: str) -> Callable[[Function], Function]:
    """`--which`; `default` describes the model without it."""
    text = (
        "Which of this site's models to use: the task's result (global), the personalised model, the local-only "
        f"baseline, or the best of them on the site's test data. Default: {default}."
    )
    return click.option("--which", type=click.Choice(CHOICES), callback=lambda _, __, value: value or "", help=text)


def check_which(which: str, prior: bool | None, memory: bool | None, choice: Mapping[str, Any]) -> None:
    """Refuse `--which` beside another way of choosing a model."""
    others = (prior, memory, *(value for name, value in choice.items() if name != "task"))
    if which and any(value not in (None, "") for value in others):
        raise click.UsageError(
            "--which chooses the model by itself: leave out --id, --client, --cluster, --round, and the options for "
            "the prior and the memory."
        )


def site_predictor(
    home: "Home", found: "learning_types.Model", prior: bool | None, memory: bool | None, which: str = ""
) -> "Predictor":
    """The site's predictor, with its warnings on standard error. An own model's process ends with the command."""
    from bflnode.node.actions.prediction.own_predictor import open_predictor
    from bflnode.node.actions.prediction.predictor import choose_predictor

    with command_errors():
        if found["defines_inputs"]:
            return choose_predictor(home, found, prior, memory, warn, which=which)
        return click.get_current_context().with_resource(open_predictor(home, found, prior, memory, warn, which=which))


def model_error(error: Exception) -> CommandError:
    """The error for a model that cannot be applied. A recipe's own output, which has the cause, is printed first."""
    from bflnode.fl.recipes.installation import RecipeError

    for line in error.output.splitlines() if isinstance(error, RecipeError) else ():
        click.echo(printable(line), err=True)
    return CommandError(str(error))


def warn_of_absent_classes(predictor: "Predictor", options: str = "--no-prior") -> None:
    """Say so if the model makes classes rare or impossible because the site's training data lacks them.

    `options` are the command's way to the shared model, for a site with a group's model or without a result.
    """
    from bflnode.node.models.model_files import assumes_equal_rates

    source = predictor.source
    if "site" in source.found and is_result_suitable(source.found["site"]):
        options = global_model_options(assumes_equal_rates=assumes_equal_rates(source.found))
    elif predictor.rates is not None:
        options = "--class-rates equal"
    if warning := predictor.absent_classes_warning(options):
        warn(printable(warning))


def announce_status(found: "learning_types.Model", predictor: "Predictor | None") -> dict[str, str]:
    """Warn of an unfinished model, and return an exported file's statements for `--json`."""
    from bflnode.node.models.model_status import privacy_text, unfinished_text, unfinished_warning

    if unfinished := unfinished_text(found):
        warn(unfinished_warning(unfinished))
    is_personal = predictor is not None and predictor.is_personal
    return {"differential_privacy": privacy_text(found, is_personal=is_personal), "unfinished": unfinished}


def warn(text: str) -> None:
    """Print a warning on standard error, once per command."""
    context = click.get_current_context(silent=True)
    printed: set[str] = set() if context is None else context.meta.setdefault(f"{__name__}.warnings", set())
    if text not in printed:
        printed.add(text)
        click.echo(f"? {text}", err=True)


def switch(name: str, is_on: bool, is_off: bool) -> bool | None:
    """The value of the flags `--NAME` and `--no-NAME`; None if neither is given."""
    if is_on and is_off:
        raise click.UsageError(f"--{name} and --no-{name} contradict each other: give one of them.")
    return is_on if is_on or is_off else None
