"""Prints the global model, the personalised model and the local-only baseline side by side, with a calibration plot."""

from collections.abc import Mapping, Sequence
from itertools import groupby

import click

from bflnode.node.api.learning_types import CalibrationBin, Comparison, JournalEntry
from bflnode.node.reports import comparison_text as text

from .output import paragraph, printable, table

PLOT_WIDTH = 22
"""Characters of one model's calibration plot: three fit into 80 columns."""


def comparison_facts(comparison: Comparison) -> list[tuple[str, str]]:
    """A line for each model, and one that names the baseline."""
    headings = text.score_headings(comparison)
    lines = [
        (name, ", ".join(map(" ".join, zip(headings, cells, strict=True))))
        for name, *cells in text.score_rows(comparison)
    ]
    return [*lines, ("baseline", named)] if (named := text.baseline_text(comparison)) else lines


def print_comparison(comparison: Comparison, title: str) -> None:
    """Print one site's table and calibration plot, and name its baseline."""
    _print_scores(comparison, f"{title}, {comparison['rows']} test rows")
    if named := text.baseline_text(comparison):
        click.echo()
        paragraph(named)


def print_sites(mean: Comparison, sites: Mapping[str, Comparison]) -> None:
    """Print the mean over sites, and each site's metrics."""
    _print_scores(mean, f"final model, mean of {len(sites)} sites")
    table(
        ("site", "test rows", *text.side_by_side(mean)),
        ((name, own["rows"], *text.side_by_side(own).values()) for name, own in sites.items()),
    )
    named: dict[str, list[str]] = {}
    for name, own in sites.items():
        if sentence := text.baseline_text(own):
            named.setdefault(sentence, []).append(printable(name))
    for sentence, names in named.items():
        paragraph(sentence if len(names) == len(sites) else f"{', '.join(names)}: {sentence}")


def print_rounds(entries: Sequence[JournalEntry]) -> None:
    """Print a row for each journal entry that has a comparison."""
    rows = [
        {"round": str(entry["number"]), **text.side_by_side(entry["comparison"])}
        for entry in entries
        if entry["comparison"] is not None
    ]
    for headings, alike in groupby(sorted(rows, key=list), key=list):  # numeric targets have other metrics
        table(headings, [list(row.values()) for row in alike])


def calibration_lines(comparison: Comparison) -> list[str]:
    """A dot plot for each model, with a line per calibration bin."""
    bins = {name: score["calibration"] for name, score in text.named_scores(comparison).items()}
    values = [value for own in bins.values() for one in own for value in (one["predicted"], one["observed"])]
    low, high = min(values) if text.is_numeric(comparison) else 0.0, max(values)
    scale = (PLOT_WIDTH - 1) / (high - low or 1)

    def strip(own: Sequence[CalibrationBin], index: int) -> str:
        cells = [" "] * PLOT_WIDTH
        if index < len(own):
            predicted, observed = (
                round((one - low) * scale) for one in (own[index]["predicted"], own[index]["observed"])
            )
            for between in range(min(predicted, observed), max(predicted, observed)):
                cells[between] = "-"
            cells[predicted], cells[observed] = "p", "*" if predicted == observed else "o"
        return f"|{''.join(cells)}|"

    first, last = text.outcome_text(comparison, low), text.outcome_text(comparison, high)
    depth = max(map(len, bins.values()))
    return [
        f"Calibration of the {printable(comparison['calibrated'])}, one line per group of test rows",
        "(p predicted, o observed, * both):",
        "  ".join(f" {name}".ljust(PLOT_WIDTH + 2) for name in bins).rstrip(),
        *("  ".join(strip(own, index) for own in bins.values()) for index in reversed(range(depth))),
        "   ".join(f" {first}{last:>{PLOT_WIDTH - len(first)}}" for _ in bins),
    ]


def _print_scores(comparison: Comparison, title: str) -> None:
    table((title, *text.score_headings(comparison)), text.score_rows(comparison))
    heading, *plot = calibration_lines(comparison)
    paragraph(heading)
    click.echo("\n".join(plot))
