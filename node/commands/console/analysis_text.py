"""Gets an analysis' result from a node, and prints it."""

import time
from typing import TYPE_CHECKING

import click

from bflnode.fl.sums.analyses.results import Findings, analysis_label
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.reports.analysis_tables import plan_tables, result_tables, summary, survival_table, title
from bflnode.node.reports.result_table import ResultTable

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
    """Print the result. A node of an earlier release answers without `analyses`, `rounds` and `stages`."""
    rounds = ("rounds", _rounds_text(found) if found.get("stages") else found["round"])
    if not found.get("analyses"):
        waiting = f"there is no result after round {found['round']}"
        _show_findings(found, title(found), [*([("model", found["model"])] if found["model"] else []), rounds], waiting)
        _show_site_labels(found)
        return
    click.echo(f"Plan of {len(found['analyses'])} analyses")
    facts([("sites", found["sites"]), rounds])
    for one in found["analyses"]:
        click.echo()
        heading = f"{analysis_label(one['name'], one['by'], one['level'])}: {title(one)}"
        _show_findings(one, heading, [("rounds", _rounds_text(one))], "there is no result yet")
    for compared in plan_tables(found):
        _show_table(compared)
    for note in found["notes"]:
        click.echo(f"\n{printable(note)}")
    _show_site_labels(found)


def _show_site_labels(found: AnalysisInfo) -> None:
    if any(one.get("per_site") for one in (found, *found.get("analyses", ()))):
        click.echo("\nAccounts of the sites")
        facts([(f"site {number}", account) for number, account in enumerate(found["cohort"], 1)])


def _show_table(shown: ResultTable) -> None:
    click.echo(f"\n{printable(shown.title)}")
    table(shown.headings, shown.rows)
    for note in shown.notes:
        click.echo(printable(note))


def _rounds_text(found: Findings) -> str:
    stages = "1 stage" if found["stages"] == 1 else f"{found['stages']} stages"
    return f"{found['rounds']}, and {stages} of disclosure checks"


def _show_findings(found: Findings, heading: str, details: list[tuple[str, object]], waiting: str) -> None:
    click.echo(printable(heading))
    if found["status"] != "finished":
        facts([(found["status"], found["message"] or waiting)])
        return
    facts([*summary(found), *details])
    curves = found["curves"] if "table_one" in found else found["curves"][:1]
    for one in (*result_tables(found), *(survival_table(found, curve) for curve in curves)):
        _show_table(one)
    for note in found["notes"]:
        click.echo(printable(note))
    plots = ["histograms"] if any(variable["histogram"] for variable in found["variables"]) else []
    plots += ["survival curves by group"] if len(found["curves"]) > len(curves) else []
    if len(found["curves"]) == 1 and "table_one" not in found:
        click.echo("Curves by group need a categorical column with few levels, and enough events in each.")
    if plots:
        click.echo(f"The dashboard, `task result --figures DIR` and --json also have {' and '.join(plots)}.")
