"""The commands for troubleshooting: `logs` and `debug dump`."""

import os
from collections.abc import Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import (
    CommandError,
    Function,
    OwnPath,
    examples,
    home_option,
    local_options,
    require_free,
)
from bflnode.node.cli.console.output import emit, notify, pause_output, until_closed

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


def log_options(function: Function) -> Function:
    """`--follow` and `--lines`."""
    follow = click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until Ctrl-C.")
    lines = click.option(
        "-n", "--lines", type=click.IntRange(min=0), default=20, show_default=True, help="Number of lines per log."
    )
    return follow(lines(function))


@click.command(epilog=examples("bflnode logs", "bflnode logs -f", "bflnode logs -n 1000 --home node0"))
@home_option
@log_options
def logs(home: "Home", follow: bool, lines: int) -> None:
    """Print the last lines of the node's log, or follow it.

    Works on a running or stopped node. --follow continues when the log rotates or the node restarts.
    """
    if not os.access(home.log_file, os.F_OK):
        home.require()
        missing = f"{home.root} has no log yet"
        if not follow:
            raise CommandError(f"{missing}: its node writes one from the next `bflnode start` on")
        notify(f"{missing}: waiting for its node to start")
    with until_closed():
        print_logs([home], lines, follow=follow)


def print_logs(homes: "Sequence[Home]", lines: int, *, follow: bool) -> None:
    """Print the logs' last lines, each after its node's name if there are several nodes."""
    from bflnode.node.log_reading import follow_logs, log_tail

    tails = ((home.root.name, line) for home in homes for line in log_tail(home, lines))
    try:
        for node, line in follow_logs(homes, lines, pause_output) if follow else tails:
            click.echo(line if len(homes) == 1 else f"{node} | {line}")
    except OSError as error:
        if error.filename is None:  # of the output
            raise
        remedy = ": run the command as the node's user" * isinstance(error, PermissionError)
        raise CommandError(f"cannot read {error.filename}: {error.strerror}{remedy}") from error


@click.group(epilog=examples("bflnode debug dump", "bflnode debug dump --home node0 -o report.tar.gz"))
def debug() -> None:
    """Collect diagnostics for a bug report."""


@debug.command("dump", epilog=examples("bflnode debug dump", "bflnode debug dump -o report.tar.gz --json"))
@click.option(
    "-o",
    "--output",
    type=OwnPath(),
    help="Archive to write; default: bflnode-debug-DATE-TIME.tar.gz in the current folder.",
)
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@local_options
def debug_dump(output: Path | None, force: bool, home: "Home", as_json: bool) -> None:
    """Write a diagnostic archive (.tar.gz) for a bug report.

    Works on a running or stopped node. The archive contains versions, machine details, settings, status, peers,
    consensus state, learning rounds, recent blocks, log tails, metrics, the journal, file names and sizes, and the
    activity of a running node's async tasks.

    It never contains keys, credentials, secret settings, models or training data. Logs and peer lists include network
    addresses, and a logged error can quote data: review the archive before you send it.
    """
    from bflnode.node.diagnosis.debug_dump import write_dump

    target = output or Path(f"bflnode-debug-{datetime.now(UTC):%Y%m%d-%H%M%S}.tar.gz")
    require_free(target, force)
    try:
        done = write_dump(home, target)
    except OSError as error:
        raise CommandError(
            f"cannot create {target}: {error.strerror or error} ({error.filename or home.root})"
        ) from error
    emit(asdict(done), as_json, _render)


def _render(answer: dict[str, Any]) -> None:
    state = "a running" if answer["is_running"] else "a stopped"
    click.echo(f"wrote {answer['file']}: {len(answer['parts'])} parts of {state} node, without keys and data")
    for name, error in answer["errors"].items():
        click.echo(f"  not included: {name}: {error}")
