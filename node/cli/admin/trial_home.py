"""`found --schema TRIAL`, and the founder's review of a drafted data dictionary."""

import shlex
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from bflnode.fl.tables.checks.code_hints import without_absent_anchors
from bflnode.fl.tables.draft.drafting import DRAFT_WARNING
from bflnode.fl.tables.schemas.mapping import NO_UNIT
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import schema_text
from bflnode.fl.tables.views.roles import names_outside, offered
from bflnode.node.cli.console.options import CommandError
from bflnode.node.cli.console.output import notify, paragraph, printable
from bflnode.node.config.home import Home, HomeError
from bflnode.node.ingest.datasets import IMAGES, TABLE, kind_and_place
from bflnode.node.membership.founding.initialisation import NewHome
from bflnode.node.testnets.trial_task import Trial, read_trial

from .new_home import JoinRequest, describe_home

_HINTS_NOTE = (
    "The hints `codes`, `rises_with` and `rare` come from your rows: the range of a column's codes, the direction of a "
    "correlation, and a value that at most a fifth of the persons have. Each import is compared with them."
)


def trial_home(home: Home, request: JoinRequest) -> NewHome | None:
    """The founder's home if `--schema` names a trial; raises `DatasetError` for unusable `--data`."""
    reading = dict(request.reading)
    if "schema" not in reading or (trial := read_trial(reading.pop("schema"))) is None:
        return None
    kind, path = ("", None) if request.data is None else kind_and_place(request.data)
    if reading.get("target") or reading.get("text"):
        raise click.UsageError("the trial names the outcome: leave out --outcome and --text.")
    dictionary = trial.dictionary
    if kind and (kind == TABLE) != (dictionary is not None):
        raise CommandError(_mismatch_text(trial))
    inherited = {key: value for key, value in _reading_options(trial, kind, path).items() if key not in reading}
    wanted = describe_home(home, replace(request, reading=reading | inherited), home.genesis_file)
    if "unit" in inherited:
        column = "no column" if inherited["unit"] == NO_UNIT else f"the column {inherited['unit']}"
        notify(printable(f"As in the trial, {column} identifies a person."))
    if dictionary is None:
        notify("The trial has no table, so the network needs no data dictionary.")
        return wanted
    # All members see the dictionary, so it must not describe a column that the founder withholds.
    unused = names_outside(dictionary, wanted.exclude) if kind else ()  # the import finds these in the file
    exclude = [name for name in wanted.exclude if name not in unused]
    dictionary = without_absent_anchors(offered(dictionary, wanted.columns, exclude))
    review_dictionary(dictionary, "from the trial", (), str(path or "TABLE"), yes=request.yes)
    return replace(wanted, table=replace(wanted.table, schema=dictionary, schema_file=None), columns=(), exclude=unused)


def review_dictionary(dictionary: Schema, origin: str, notes: Iterable[str], table: str, *, yes: bool) -> None:
    """Show a dictionary that was made from the founder's rows, and ask at a terminal."""
    notify(f"The network's data dictionary, {origin}. Every invited member receives it:\n")
    if dictionary != dictionary.without_hints():
        notes = (*notes, _HINTS_NOTE)
    for line in (*schema_text(dictionary).splitlines(), "", *notes, f"Warning: {DRAFT_WARNING}."):
        notify(printable(line))
    notify(
        f"For another dictionary, run `bflnode data schema {shlex.quote(table)} -o dictionary.toml`, edit that "
        "file, and found the network with --schema dictionary.toml."
    )
    if sys.stdin.isatty() and not yes:  # without a terminal, the founder can still review it before inviting
        click.confirm("Found the network with this dictionary?", default=True, abort=True, err=True)


def show_network_commands(folder: Path) -> None:
    """Print the commands that run a trial's task on a real network."""
    with suppress(HomeError):  # the report does not need network.toml, and `found` says what is wrong with it
        trial = read_trial(folder)
        assert trial is not None, "a folder is a trial or an error"
        data = [] if trial.network.text else ["--data", "DATA"]
        validation = ["--set", "validation=PATH"] * (trial.network.pay == "shapley")
        commands = (
            ["found", "--name", "NAME", "--address", "HOST", "--schema", str(folder), *data, "--start"],
            ["task", "publish", str(folder), *validation, "--approve"],
        )
        paragraph("For a real network: found it, invite and admit the sites, and publish the task:")
        for words in commands:
            click.echo(f"  {printable(shlex.join(['bflnode', *words]))}")


def _reading_options(trial: Trial, kind: str, path: Path | None) -> dict[str, Any]:
    """The trial's person column. Its labels table describes only the trial's own images."""
    if (options := trial.options) is None or path is None:
        return {}
    found: dict[str, Any] = {"unit": options.unit} if kind in (TABLE, IMAGES) else {}
    if kind == IMAGES and options.data and Path(options.data.removeprefix(f"{IMAGES}:")).resolve() == path.resolve():
        labels = options.labels and Path(options.labels)
        found |= {"target": options.target, "labels": labels, "image_column": options.image_column}
    return {key: value for key, value in found.items() if value}


def _mismatch_text(trial: Trial) -> str:
    if trial.dictionary is not None:
        return "the trial learnt from a table, but --data is none: give your table"
    if trial.network.text:
        return (
            "the trial learnt from texts, which are imported for a published task: leave out --data, and after `task "
            "publish` run `bflnode data add NAME FILE --task TASK` at each site"
        )
    return "the trial has no data dictionary for a table: give --data of the trial's kind, or leave out --schema"
