"""The arguments, options and error handling shared by the commands that create or open a testnet."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.option_groups import OptionGroups
from bflnode.node.cli.console.options import CommandError, OwnPath
from bflnode.node.cli.console.output import facts, notify, printable, reading_bar
from bflnode.node.config.default_home import DEFAULT_TESTNET

if TYPE_CHECKING:
    from bflnode.node.testnets.folder import Testnet, TestnetOptions

DATASETS = ("digits", "fashion-mnist", "mnist", "cifar10", "cifar100", "svhn", "imagefolder", "npz")

COMMON_OPTIONS = (
    *("validators", "rounds", "demo", "dataset_path", "target", "dataset", "sites"),
    *("architecture", "epsilon", "encoder", "recipe", "task", "assignments"),
)
"""The options in `--help`, by parameter name. A new task setting needs no option: `--set` takes every one."""

MAX_NODES = 64
"""Validators on one machine: their traffic grows with the square of their number."""


def creation_options() -> OptionGroups:
    """The options for creating a testnet, grouped by their heading in the help."""
    from .options import option_groups

    return option_groups(DATASETS, MAX_NODES)


@contextmanager
def reporting_errors(task_file: Path | None = None) -> Iterator[None]:
    """Turn what can go wrong with a testnet into one line, after the end of the log in question."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.models.architectures import UnknownArchitecture
    from bflnode.node.config.toml_file import TomlFileError
    from bflnode.node.tasks.builder import TaskSettingsError
    from bflnode.node.testnets.processes import TestnetError
    from bflnode.node.testnets.report import ReportError
    from bflnode.node.workers.launcher_messages import LauncherError

    try:
        yield
    except TestnetError as error:
        for line in error.log:
            click.echo(f"  | {line}", err=True)
        raise CommandError(str(error)) from error
    except (TomlFileError, TaskSettingsError) as error:
        if task_file is None:
            raise
        raise CommandError(f"{task_file}, with the other options: {error}") from error
    except (DatasetError, UnknownArchitecture, LauncherError, ReportError) as error:
        raise CommandError(str(error)) from error


def open_testnet(directory: Path) -> "Testnet":
    """Load the testnet in a folder. An error may suggest the current command, unless that names a node."""
    from bflnode.node.testnets.folder import load_testnet

    context = click.get_current_context()
    return load_testnet(directory, "" if context.params.get("name") else f"testnet {context.command.name}")


def with_outcome(options: "TestnetOptions") -> "TestnetOptions":
    """In a terminal, ask for a table's missing outcome. Elsewhere, creating the testnet fails with the candidates."""
    if not (options.data and sys.stdin.isatty() and sys.stderr.isatty()):
        return options
    from bflnode.node.testnets.one_dataset import outcome_question

    with reading_bar() as progress:
        question = outcome_question(options, progress)
    if not question:
        return options
    notify(printable(question))
    return replace(options, target=click.prompt("Column to predict (--outcome)", err=True).strip("'"))


def show_counts(made: "Testnet") -> None:
    """Print how a new testnet's samples were partitioned, if it has recorded that."""
    from bflnode.node.testnets.trial_summary import counts_text

    if made.samples is not None:
        print_indented(counts_text(made.samples, asdict(made.options)))


directory_argument = click.argument("directory", metavar="[DIR]", type=OwnPath(), default=DEFAULT_TESTNET)
name_argument = click.argument("name", required=False)


def chosen_names(name: str | None) -> tuple[str, ...]:
    """The nodes that the argument NAME selects; empty for all nodes."""
    return () if name is None else (name,)


def print_indented(text: str) -> None:
    """Print a line of `init`'s summary, wrapped in a terminal."""
    facts([("", text)])
