"""Prints the models that a testnet's sites end with, their scores, and the command that gives each."""

import shlex
from collections.abc import Mapping
from pathlib import Path

import click

from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.site_model_types import SiteModels
from bflnode.node.cli.console.output import paragraph, printable, table
from bflnode.node.reports.comparison_text import brief_verdict
from bflnode.node.reports.site_scores import (
    common_next_step,
    is_scoring,
    mean_metric,
    scored_metrics,
    scores_by_model,
    site_warnings,
    steps_cautions,
)


def print_final_models(sites: Mapping[str, SiteModels], directory: str, *, with_step: bool = True) -> None:
    """Print the means over sites, each site's main metric, the warnings, and any next step."""
    scored = {name: site for name, site in sites.items() if site["scores"]}
    if scored_metrics(scored):
        _print_sites(scored)
        _print_means(scored)
        _print_home(Path(directory, next(iter(scored))))
    for name, site in sites.items():
        if is_scoring(site) and scored:
            paragraph(f"{printable(name)} stopped before it had scored its final models: start it again.")
        elif site["status"] == "failed":
            paragraph(f"{printable(name)} could not score its final models: see `bflnode testnet logs`.")
    for warning in (*steps_cautions(sites), *site_warnings(sites)):
        paragraph(printable(warning))
    if with_step and (step := common_next_step(sites)):
        paragraph(step)


def _print_sites(sites: Mapping[str, SiteModels]) -> None:
    models, metric = scores_by_model(sites), scored_metrics(sites)[0]
    rows = []
    for name, site in sites.items():
        values = [scores[name]["metrics"].get(metric) if name in scores else None for scores in models.values()]
        samples = site["scores"][0]["samples"] or "-"
        rows.append((name, samples, *(format_metric(metric, value) for value in values), site["served"]))
    table((f"final {metric}", "test samples", *models, "predicts with"), rows)
    verdicts = [
        (name, brief_verdict(found), common["outcome"] if (common := site.get("global_verdict")) else "-")
        for name, site in sites.items()
        if (found := site.get("verdict"))
    ]
    if verdicts:
        table(("site", "best federated model against local-only", "global is"), verdicts)


def _print_means(sites: Mapping[str, SiteModels]) -> None:
    metrics, rows = scored_metrics(sites), []
    for label, scores in scores_by_model(sites).items():
        means = (format_metric(name, mean_metric(scores.values(), name)) for name in metrics)
        partly = f", {len(scores)} of {len(sites)} sites" * (len(scores) < len(sites))
        rows.append((label + partly, *means, next(iter(scores.values()))["command"]))
    table(("mean of the sites", *metrics, "command"), rows)


def _print_home(home: Path) -> None:
    if home.is_dir():
        click.echo(f"Run a command with a site's home, such as --home {printable(shlex.quote(str(home)))}")
    else:
        paragraph("The commands need a site's home: `testnet run --keep DIR` keeps the homes.")
