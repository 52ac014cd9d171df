"""The verbs for those who look for a defect: `debug dump`."""

from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.commands.console.options import CommandError, OwnPath, examples, local_options, require_free
from bflnode.node.commands.console.output import emit

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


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
    addresses: review the archive before you send it.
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
