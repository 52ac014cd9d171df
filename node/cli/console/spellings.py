"""Options that have a second spelling."""

import os
import shlex
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import wraps
from typing import TYPE_CHECKING, Any, cast

import click
from click.core import ParameterSource

from .options import CommandError, Function

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


class RenamedOption(click.Option):
    """Shows only its last flag in the help. The other flags are released or often guessed spellings."""

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        """The option's line in the help."""
        shown = copy(self)
        shown.opts, shown.secondary_opts = self.opts[-1:], self.secondary_opts[-1:]
        return click.Option.get_help_record(shown, ctx)


def round_selector(default: str, metavar: str = "[N|latest]") -> Callable[[Function], Function]:
    """A learning round as an argument or as `--round N`, given to the command as `number`."""

    def decorate(function: Function) -> Function:
        @wraps(function)
        def with_round(*arguments: Any, round_option: str = default, **options: Any) -> Any:
            context = click.get_current_context()
            if context.get_parameter_source("round_option") is ParameterSource.COMMANDLINE:
                if context.get_parameter_source("number") is ParameterSource.COMMANDLINE:
                    raise click.UsageError("give the learning round once: as an argument, or with --round.")
                options["number"] = round_option
            return function(*arguments, **options)

        text = "Learning round number; the same as the argument."
        option = click.option("--round", "round_option", default=default, metavar="N", help=text)
        return cast("Function", click.argument("number", metavar=metavar, default=default)(option(with_round)))

    return decorate


def dataset_name(home: "Home", reference: str) -> str:
    """The name of the registered dataset that `--data` gives by name, by its stored file or by its folder.

    Raises:
        CommandError: the path is not a registered dataset. Importing it is a step of its own, with a policy.
    """
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.ingest.datasets import summary
    from bflnode.node.privacy.datasets.store import DatasetStore

    if not os.access(reference, os.F_OK) or reference in (store := DatasetStore.of(home)).names():
        return reference
    for name in store.names():
        with suppress(DatasetError, OSError):
            if (summary(store.path(name)).folder or store.path(name)).samefile(reference):
                return name
    raise CommandError(
        f"there is no dataset at {reference}: give its name from `bflnode data list`, or first import it with "
        f"`bflnode data add NAME {shlex.quote(reference)}`"
    )
