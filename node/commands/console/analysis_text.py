"""Gets an analysis' result from a node, and prints it."""

import time
from typing import TYPE_CHECKING

import click

from bflnode.node.api.analysis_tables import result_tables, summary, survival_table, title
from bflnode.node.api.analysis_types import AnalysisInfo

from .options import NOT_READY, CommandError
from .output import facts, printable, table

if TYPE_CHECKING:
    from bflnode.node.queries.reader import Reader

FETCH_WAIT_S = 300.0
"""How long a running node looks for the result among its peers."""

POLL_S = 0.5


def wait_for_analysis(reader: "Reader", task: str = "") -> AnalysisInfo:
    """The result of an analysis that has finished or failed, once the node has its files.

    Raises:
        CommandError: it is still running, or the files do not arrive.
    """
    deadline = time.monotonic() + FETCH_WAIT_S
    while (found := reader.analysis(task))["status"] == "unavailable":
        result = f"the result of {printable(found['task_name'])}"
        if not reader.is_running:
            raise CommandError(f"{result} is not on this disk: start the node, which will fetch it")
        if time.monotonic() > deadline:
            raise CommandError(f"no peer has {result} ({found['state']}): try again later", NOT_READY)
        click.echo(f"looking for {result}", err=True)
        time.sleep(POLL_S)
    if found["status"] == "running":
        raise CommandError(f"analysis {printable(found['task_name'])} has not finished: use `task result --wait`")
    return found


def require_success(found: AnalysisInfo) -> None:
    """Raise `CommandError` with the message of a failed analysis."""
    if found["status"] == "failed":
        raise CommandError(printable(f"analysis {found['task_name']} failed: {found['message']}"))


def show_analysis(found: AnalysisInfo) -> None:
    """Print the result."""
    click.echo(printable(title(found)))
    if found["status"] != "finished":
        facts([(found["status"], found["message"] or f"there is no result after round {found['round']}")])
        return
    facts([*summary(found), *([("model", found["model"])] if found["model"] else []), ("rounds", found["round"])])
    for one in (*result_tables(found), *(survival_table(found, curve) for curve in found["curves"][:1])):
        click.echo(f"\n{printable(one.title)}")
        table(one.headings, one.rows)
    for note in found["notes"]:
        click.echo(printable(note))
    plots = ["histograms"] if any(variable["histogram"] for variable in found["variables"]) else []
    plots += ["survival curves by group"] if len(found["curves"]) > 1 else []
    if len(found["curves"]) == 1:
        click.echo("Curves by group need a categorical column with few levels, and enough events in each.")
    if plots:
        click.echo(f"The dashboard and --json also have {' and '.join(plots)}.")
