"""Prints the model in service, its scores against training alone, and the next step."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from bflnode.node.api.site_model_types import PERSONALISED, SiteModels
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.output import paragraph, printable, table
from bflnode.node.reports import site_model_text
from bflnode.node.reports.comparison_text import gain_text, is_withheld

from .predictor import warn

if TYPE_CHECKING:
    from bflnode.node.api.learning_types import JournalEntry, Model


def print_summary(found: "Model", curve: "Sequence[JournalEntry]", restart: str = "") -> None:
    """One screen about a task's current model. Until it has final scores, the learning curve stands in for them.

    `restart` is the command that continues the home's testnet, if that is stopped.
    """
    site = found.get("site")
    if site is not None and site["status"] == "scored":
        _print_scores(site)
        _print_outcome(site)
        if not (site_model_text.shown_step(site) or is_withheld(site.get("verdict"))):
            paragraph(with_home(f"Next step: {_scored_step(site)}."))
    else:
        if site is not None and site["scores"]:
            _print_scores(site)
        absent = "" if found["is_stored"] else "; the task's model is not on this disk"
        paragraph(f"In service: {_unscored_model(found)}{absent}.")
        verdict = None if site is None else site.get("verdict")
        for text in filter(None, (gain_text(curve, verdict), site and site_model_text.status_text(site))):
            paragraph(text)
        paragraph(with_home(f"Next step: {_unscored_step(found, restart)}."))
    for text in (*found["cautions"], *(site["warnings"] if site else ())):
        warn(text)
    if site is not None:
        _print_absent_classes(site)


def print_final_scores(site: SiteModels) -> None:
    """All final scores, with the command for each model."""
    if site["scores"]:
        _print_scores(site)
        kinds = [score["kind"] for score in site["scores"]]
        for score in site["scores"]:
            rates = f", {score['class_rates']} rates" if kinds.count(score["kind"]) > 1 else ""
            click.echo(f"{score['kind'] + rates + ':':<21} {score['command']}")
        click.echo()
    _print_outcome(site)
    for text in (*site["cautions"], *site["warnings"]):
        warn(text)
    _print_absent_classes(site)


def print_next_step(site: SiteModels | None) -> None:
    """The advice for a site with a significant finding; nothing for other sites."""
    if site is not None and (step := site_model_text.shown_step(site)):
        if "command" in step:
            paragraph(with_home(f"Next step: run the task again with `{step['command']}`. {step['reason']}"))
        else:
            paragraph(with_home(site_model_text.next_step_text(step)))


def _print_absent_classes(site: SiteModels) -> None:
    if text := site_model_text.absent_classes_text(site):
        paragraph(text)


def _print_scores(site: SiteModels) -> None:
    paragraph(site_model_text.score_title(site))
    table([printable(name) for name in site_model_text.score_headings(site)], site_model_text.score_rows(site))


def _print_outcome(site: SiteModels) -> None:
    paragraph(site_model_text.status_text(site))
    for text in filter(None, (site_model_text.against_alone_text(site), site_model_text.previous_text(site))):
        paragraph(text)
    print_next_step(site)


def _unscored_model(found: "Model") -> str:
    if found["is_initial"]:
        return "the initial model, which no learning round has changed"
    site = found.get("site")
    if site is not None and (site["status"] != "none" or serves_last_model(found)):
        return f"the {site_model_text.model_name(site['served'])}"
    return f"the shared model of round {found['round']}" if found["round"] else "the shared model"


def _scored_step(site: SiteModels) -> str:
    if site["is_uninformative"] and (step := site_model_text.poor_fit(site).step):
        return step
    if site_model_text.previous_warning(site):
        return "tell the requester that the model has become worse, and keep the earlier one until the cause is known"
    command = next(score["command"] for score in site["scores"] if score["kind"] == site["served"])
    return f"use it with `{command}`"


def _unscored_step(found: "Model", restart: str) -> str:
    site = found.get("site")
    if found["is_initial"] or (site is not None and site["status"] == "training"):
        return f"continue the training with `{restart}`" if restart else "follow the training with `bflnode journal`"
    if site is not None and site["status"] == "pending":
        return "let the node run, and repeat this command: the scores may change the model in service"
    return f"export it with `bflnode model export --task {found['task'][:12]}`"


def serves_last_model(found: "Model") -> bool:
    """Whether the site serves the model that it trained last, which needs no final scores."""
    if (site := found.get("site")) is None or site["served"] != PERSONALISED:
        return False
    from bflnode.node.task_profile import Personalisation

    return found["personalisation"] == Personalisation.LAST_MODEL
