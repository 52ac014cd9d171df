"""Gets an analysis' result from a node, and prints it."""

from typing import TYPE_CHECKING

import click

from bflnode.node.actions.prediction.results import fetch_analysis
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.reports.sections import Section, report_sections

from .options import CommandError, command_errors
from .output import facts, notify, printable, table

if TYPE_CHECKING:
    from bflnode.node.queries.reader import Reader

_UNPRINTED = {"histograms": "histograms", "survival": "survival curves by group"}


@command_errors()
def wait_for_analysis(reader: "Reader", task: str = "") -> AnalysisInfo:
    """The result of an analysis that has finished or failed; raises `CommandError`."""
    return fetch_analysis(reader, task, notify)


def require_success(found: AnalysisInfo) -> None:
    """Raise `CommandError` with the message of a failed analysis."""
    if found["status"] == "failed":
        raise CommandError(printable(f"analysis {found['task_name']} failed: {found['message']}"))


def show_analysis(found: AnalysisInfo) -> None:
    """Print the sections of the result."""
    for number, section in enumerate(report_sections(found)):
        if number:
            click.echo()
        _show_section(section)


def _show_section(section: Section) -> None:
    click.echo(printable(section.heading))
    if section.obstacle:
        click.echo(printable(section.obstacle))
    facts(section.facts)
    if section.cautions:
        click.echo("\nCautions:")
    for text in section.cautions:
        click.echo(f"- {printable(text)}")
    for shown in section.tables:
        click.echo(f"\n{printable(shown.title)}")
        table(shown.headings, shown.rows)
        for text in section.legend(shown):
            click.echo(printable(text))
    for text in section.remarks:
        click.echo(printable(text))
    supplements = {one.name for one in section.supplements}
    if plots := [text for name, text in _UNPRINTED.items() if name in supplements]:
        click.echo(f"The dashboard, `task result --figures DIR` and --json also have {' and '.join(plots)}.")
