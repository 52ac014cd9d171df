"""The `bflnode model` group, and its command `list`."""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import click

from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED
from bflnode.node.cli.console.members import Labels, labels_of, task_labels
from bflnode.node.cli.console.options import CommandError, examples, full_option, reading, reading_options, rpc_url
from bflnode.node.cli.console.output import emit, paragraph, table
from bflnode.node.cli.console.spellings import round_selector
from bflnode.node.support.formatting import short, title_of_task_in

from .chosen_model import model_task_option
from .evaluation import model_eval
from .importance import model_importance
from .model_code import model_code
from .model_export import model_export, model_get
from .model_summary import print_final_scores, print_summary
from .model_use import model_use

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home

SHOWN_MODELS = 100
"""Files of an analysis or of one round that are listed without `--full`."""


@click.group(
    epilog=examples(
        "bflnode model list",
        "bflnode model use heart",
        "bflnode model export -o model.safetensors",
        "bflnode model get --cluster 0 --round 3 -o model.safetensors",
        "bflnode model eval --on own",
    )
)
def model() -> None:
    """List, export and evaluate models, and make predictions.

    These commands also work while the node is stopped.
    """


model.add_command(model_use)
model.add_command(model_eval)
model.add_command(model_importance)
model.add_command(model_code)
model.add_command(model_get)
model.add_command(model_export)


@model.command(
    "list", epilog=examples("bflnode model list", "bflnode model list --full", "bflnode model list --round 3 --json")
)
@round_selector("", "[N]")
@click.option("--scores", is_flag=True, help="Show only the final scores of this site's models, also with --json.")
@full_option
@reading_options
@model_task_option
def model_list(
    number: str, home: "Home", as_json: bool, task: str, scores: bool = False, is_full: bool = False
) -> None:
    """Show the model in service, its scores against training alone, and the next step.

    After the last round, the global, personalised and local-only models are compared on this site's test data. --full
    and --json list the task's models and sample files, and whether this node stores them. N lists those of one round.
    """
    from bflnode.node.api.errors import QuestionError

    if scores:
        _list_scores(number, home, as_json, task)
        return
    found, curve = None, []
    with reading(home) as reader:
        answer = reader.models(number=number, task=task)
        if not (number or as_json):
            with suppress(QuestionError):  # an analysis has files, but no model
                found = _checked(home, reader.model(task=task))
                curve = reader.learning_curve(found["task"])
        label, is_running = labels_of(reader), reader.is_running
        title = task_labels(reader).get(answer[0].get("task", "")) if answer else None
    if title and not as_json:
        paragraph(f"task {title}")
    if found is not None and not is_full:
        from bflnode.node.testnets.running.resuming import restart_command

        is_stopped_testnet = not is_running and home.is_in_testnet()
        print_summary(found, curve, restart_command(home.root.resolve().parent) if is_stopped_testnet else "")
        paragraph(f"--full lists the task's {len(answer)} files, and the command for each score.")
        return
    emit(answer, as_json, partial(_show_models, label=label, is_full=is_full))
    site = None if found is None else found.get("site")
    if site is not None and (site["status"] != "none" or site["cautions"] or "unscored_reason" in site):
        print_final_scores(site)


def _list_scores(number: str, home: "Home", as_json: bool, task: str) -> None:
    from bflnode.node.models.model_status import unfinished_text

    if number:
        raise click.UsageError("final scores are those after the last round: leave out the round.")
    with reading(home) as reader:
        found = _checked(home, reader.model(task=task))
    if (site := found.get("site")) is None:
        raise CommandError("final scores stay at the site: run this command there, with --home instead of --rpc")
    if not as_json:
        rounds = unfinished_text(found)
        paragraph(f"task {title_of_task_in(found)}" + f", unfinished after {rounds}" * bool(rounds))
    emit(site, as_json, print_final_scores)


def _checked(home: "Home", found: "learning_types.Model") -> "learning_types.Model":
    """The model, with a caution for each stored model that no longer has its content id."""
    from bflnode.node.actions.errors import OperationError
    from bflnode.node.actions.prediction.results import site_weights

    site = found.get("site")
    if site is None or rpc_url() is not None:
        return found
    for kind in (PERSONALISED, LOCAL_ONLY):
        try:
            site_weights(home, found, kind)
        except OperationError as error:
            for cautions in (site["cautions"], found["cautions"]):
                cautions.append(f"Prediction fails, because {error}.")
    return found


def _show_models(rows: "list[learning_types.ModelLine]", label: Labels, is_full: bool) -> None:
    """All files, or the last ones."""
    if len(rows) > SHOWN_MODELS and not is_full:
        paragraph(f"{len(rows) - SHOWN_MODELS} earlier files are omitted: --full lists all")
        rows = rows[-SHOWN_MODELS:]
    table(
        ["model id", "origin", "stored", "bytes"],
        [(short(row["id"]), label.in_text(row["origin"]), row["is_stored"], row["size_bytes"]) for row in rows],
    )
