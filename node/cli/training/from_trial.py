"""The parts of `task publish` that apply only to a trial's folder or to an earlier task."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.fl.tables.draft.drafting import DRAFT_WARNING
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema, schema_text
from bflnode.node.actions.publishing.quote import PublicationReview
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.api.task_names import shared_name
from bflnode.node.cli.console.options import CommandError, reading
from bflnode.node.cli.console.output import printable
from bflnode.node.cli.console.recipe_settings import parse_assignment
from bflnode.node.config.home import Home
from bflnode.node.membership.founding.sites import NETWORK_FILE
from bflnode.node.studies.earlier_task import EarlierTask, read_earlier_task
from bflnode.node.support.formatting import listed
from bflnode.node.tasks.publish import Draft
from bflnode.node.testnets.trial_task import Trial, read_trial

from .publish_settings import file_table


def task_source(
    file: Path | None, home: Home, options: dict[str, Any]
) -> tuple[Trial | EarlierTask | None, dict[str, Any], Path | None]:
    """The trial or the earlier task that the argument names, if any; the settings; and their file.

    A trial's interpreter and node settings become the defaults in `options`.
    """
    if file is not None and _names_task(file):
        earlier = _earlier_task(home, file.name)
        return earlier, earlier.settings(dict(map(parse_assignment, options["assignments"]))), None
    if file is None or (trial := read_trial(file)) is None:
        return None, file_table(file), file
    assigned = dict(map(parse_assignment, options["assignments"]))
    content = trial.settings(assigned)
    if not assigned.keys() & {"participants", "sites"}:
        _require_other_members(home)
    if trial.options is not None and trial.network.needs_code_approval:
        options["python"] = options["python"] or trial.options.python
        options["node_config"] = {**trial.options.node_config, **(options["node_config"] or {})}
    return trial, content, trial.file


def with_source_defaults(source: Trial | EarlierTask | None, content: dict[str, Any]) -> dict[str, Any]:
    """The settings from `task_source` with a trial's defaults, which are no part of a request's identity."""
    return source.with_defaults(content) if isinstance(source, Trial) else content


def _names_task(place: Path) -> bool:
    """A folder of images or a recipe often has its task's name."""
    is_free = not (place / NETWORK_FILE).is_file() if place.is_dir() else not os.path.lexists(place)
    return is_free and place.name == str(place) and place.suffix != ".toml"


def _earlier_task(home: Home, reference: str) -> EarlierTask:
    missing = f"there is no file or folder {reference}"
    if Path(reference).is_dir():
        missing = f"{reference} is not the folder of a trial on your own data (`bflnode testnet run --data PATH`)"
    with reading(home) as reader:
        if shared := shared_name(reader, reference):
            click.echo(f"? {shared.note()}", err=True)
        try:
            return read_earlier_task(reader, home, reference, lambda key, value: f"--set {key}={value}")
        except (InspectionError, RpcError) as error:
            raise CommandError(printable(f"{missing}, and as a task: {error}")) from error


def review_trial(
    trial: Trial | EarlierTask, home: Home, order: Draft, plan: PublicationReview, options: Mapping[str, Any]
) -> None:
    """Add the source's notes to the plan, and show a trial's schema unless the members have it."""
    assigned = dict(map(parse_assignment, options["assignments"]))
    if isinstance(trial, EarlierTask):
        plan["notes"] += trial.review(order, assigned)
        return
    specification = order.body.specification
    schema = order.settings and order.settings.columns
    if schema and "schema" not in assigned and trial.dictionary != _network_dictionary(home):
        click.echo("The task's schema, from the trial. Every member receives it:\n", err=True)
        for line in (*schema_text(schema).splitlines(), "", f"Warning: {DRAFT_WARNING}."):
            click.echo(printable(line), err=True)
    if ignored := [key for key in trial.ignored if key not in assigned]:
        plan["notes"].append(f"The trial's {listed(ignored)} applied only to its own nodes; --set gives this task's.")
    if not assigned.keys() & {"participants", "sites", "times.registration"}:
        plan["notes"] += filter(None, [_sooner_note(specification, order)])


def _require_other_members(home: Home) -> None:
    """A task for all members would otherwise start at once, and spend the founder's privacy budget."""
    with reading(home) as reader:
        if reader.publishing(architecture="")["counts"]["sites"] < 2:
            raise CommandError(
                "the network has only one member: first admit the others from `bflnode decision list`, or name the "
                "number of sites to wait for with --set participants=N"
            )


def _network_dictionary(home: Home) -> Schema | None:
    return read_schema(home.dictionary_file) if home.dictionary_file.is_file() else None


def _sooner_note(specification: TaskSpecification, order: Draft) -> str:
    fewest = specification.clients_min
    if order.settings is None or not order.settings.min_cohort <= fewest < specification.clients_start:
        return ""
    return (
        "The task also waits for a member that rejects it. To start sooner, publish it with "
        f"`--set participants={fewest}`, or with a shorter wait in seconds, such as `--set times.registration=3600`."
    )
