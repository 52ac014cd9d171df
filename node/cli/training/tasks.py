"""The `task` group, and its commands that list, show, cancel, register for and leave tasks."""

from contextlib import suppress
from typing import TYPE_CHECKING

import click

from bflnode.node.api.errors import NO_TASKS
from bflnode.node.api.learning_types import ENDED
from bflnode.node.cli.console.members import labels_of
from bflnode.node.cli.console.options import (
    CommandError,
    command_errors,
    examples,
    full_option,
    reading,
    reading_options,
    require_options_after_verb,
    rpc_url,
)
from bflnode.node.cli.console.output import emit, table
from bflnode.node.cli.console.sending import (
    emit_sent,
    require_running,
    send,
    sending_options,
    wait_seconds,
)
from bflnode.node.cli.console.spellings import dataset_name
from bflnode.node.cli.console.staleness import warn_if_stale
from bflnode.node.support.formatting import short, task_title

from .task_publish import task_publish
from .task_result import task_result

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import TaskRegister
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.owner.binding import DatasetChoice
    from bflnode.node.queries.reader import Reader


@click.group(
    invoke_without_command=True,
    epilog=examples(
        "bflnode task", "bflnode task show digits", "bflnode task publish task.toml", "bflnode task result digits"
    ),
)
@reading_options
@click.pass_context
def task(context: click.Context, home: "Home", as_json: bool) -> None:
    """Publish, approve and take part in learning tasks.

    Without a subcommand, lists the tasks.

    The requester pays in advance into the task's escrow. Participants train the model on their local data, and
    aggregators combine their models. If the task pays by contribution, a computing centre evaluates each contribution
    (approximate Shapley value).
    """
    if context.invoked_subcommand is None:
        _list_tasks(home, as_json)
    else:
        require_options_after_verb(context)


@task.command("list", epilog=examples("bflnode task list", "bflnode task list --json"))
@reading_options
def task_list(home: "Home", as_json: bool) -> None:
    """List all tasks."""
    _list_tasks(home, as_json)


def _list_tasks(home: "Home", as_json: bool) -> None:
    with reading(home) as reader:
        answer = reader.tasks()
        warn_if_stale(reader, as_json)
    emit(answer, as_json, _render_tasks)


def _render_tasks(tasks: "list[learning_types.TaskLine]") -> None:
    from bflnode.node.owner.descriptions import outdated_notes

    best_heading = ["best model"] * any("best_label" in entry for entry in tasks)
    table(
        ["task", "id", "status", "model", "clients", "round", *best_heading],
        [
            (
                task_title(entry["number"], entry["name"]),
                short(entry["id"]),
                entry["status"],
                entry["model_label"],
                entry["clients"],
                f"{entry['round']} of {entry['rounds']}" if entry["has_model"] else entry["round"],
                *(entry.get("best_label") for _ in best_heading),
            )
            for entry in tasks
        ],
        empty=NO_TASKS,
    )
    for note in outdated_notes(tasks):
        click.echo(note)


@task.command("show", epilog=examples("bflnode task show", "bflnode task show 0 --full", "bflnode task show 0 --json"))
@click.argument("reference", metavar="[TASK]", default="")
@reading_options
@full_option
def task_show(reference: str, home: "Home", as_json: bool, is_full: bool = False) -> None:
    """Show a task's state, pay and participants.

    TASK is a task number, name or id prefix. For a task on tables, also shows its query and the rows that it keeps and
    drops at this site (not with --rpc). Until this site trains in an open published task, shows what the chain keeps
    of each site. --full adds all settings, and the pooled metric of each round.
    """
    from bflnode.node.cli.console.task_report import NO_FILE, render_task
    from bflnode.node.cli.datasets.approval import local_queries, local_warnings, may_have_warnings
    from bflnode.node.owner.query_report import query_facts

    with reading(home) as reader:
        answer = reader.task(reference=reference)
        statement = reader.call("statement", task=answer["id"])  # one request only, so that a long task is quick
        has_query = not answer["has_model"] or (answer["terms"] or {}).get("schema", NO_FILE) != NO_FILE
        query = local_queries(home, reader, {answer["id"]: ""} if has_query else {}).get(answer["id"])
        warnings: list[str] = []
        is_open = answer["status"] in ("proposed", "registration", "running")
        if answer["status"] not in ENDED:
            warn_if_stale(reader, as_json)
        own = reader.validator()["account"] if is_open and rpc_url() is None and not as_json else ""
        if is_open and not has_query and may_have_warnings(reader, answer):
            with suppress(CommandError):  # `task pending` and `task approve` report a damaged privacy ledger
                warnings = local_warnings(home, reader, {answer["id"]: ""}).get(answer["id"], [])
        names = labels_of(reader).names
    if answer["needs_code_approval"]:
        from bflnode.node.actions.prediction.local_models import recipe_cautions

        if cautions := recipe_cautions(home, answer, answer["id"]):
            answer["remarks"] = [*answer["remarks"], *cautions]
    lines = query_facts(query) if query else [("warning", one) for one in warnings]
    local: dict[str, object] = {"query": query} if query else {"warnings": warnings} if warnings else {}
    local["statement"] = statement
    emit(
        {**answer, **local},
        as_json,
        lambda _: render_task(answer, names, lines, is_full=is_full, statement=statement, own=own),
    )


@task.command("cancel", epilog=examples("bflnode task cancel digits", "bflnode task cancel 3 --json"))
@click.argument("reference", metavar="TASK")
@click.option("--yes", is_flag=True, expose_value=False, help="Accepted as in `task publish`; there is no prompt.")
@sending_options
@command_errors()
def task_cancel(reference: str, wait: bool, home: "Home", as_json: bool) -> None:
    """Cancel a task that you published.

    Unspent escrow is refunded. The current learning round is still paid.
    """
    from bflnode.node.actions.publishing.publish import cancel_task

    with reading(home) as reader:
        answer = cancel_task(reader, home, _open_reference(reader, reference), wait_s=wait_seconds(wait))
    emit_sent(answer, as_json)
    if not as_json:
        click.echo("unspent rewards are refunded once the current round ends; the publishing price is not", err=True)


@task.command("register", epilog=examples("bflnode task register", "bflnode task register digits --data photos --json"))
@click.argument("reference", metavar="[TASK]", default="")
@click.option(
    "--data",
    "name",
    default="",
    metavar="NAME",
    help="Dataset to train on. Default: the task's bound dataset, a fitting one with its name, or the first usable "
    "one. If several are usable, a terminal asks.",
)
@sending_options
@command_errors()
def task_register(reference: str, name: str, wait: bool, home: "Home", as_json: bool) -> None:
    """Take part in a task from its next learning round on.

    A node registers by itself once you approve a task, or with the setting tasks.automatic.
    """
    from bflnode.node.actions.publishing.publish import require_open
    from bflnode.node.api.task_names import open_namesake

    with reading(home) as reader:
        require_running(reader, home)
        own = reader.account()
        if shared := open_namesake(reader, reference):
            reference = shared.selected["id"]
        found = reader.task(reference=reference or _only_task(reader, own, is_joined=False))
        require_open(found)
        if _takes_part(found, own["account"]):
            advice = f": to change its dataset, run `bflnode task leave {short(found['id'])}` first"
            is_changeable = bool(name) and not found["cohort"]
            raise CommandError(f"this node already takes part in task {found['name']}{advice * is_changeable}")
        body, choice = _registration(home, reader, found, dataset_name(home, name), may_ask=not as_json)
        answer = send(reader, home, body, own, wait=wait)
    if choice.others and as_json:
        emit({**answer, "dataset_choice": choice.facts}, as_json, click.echo)
    else:
        emit_sent(answer, as_json)


def _registration(
    home: "Home", reader: "Reader", found: "learning_types.Task", name: str, *, may_ask: bool
) -> "tuple[TaskRegister, DatasetChoice]":
    """Register the dataset of `choose_dataset`, or the one that the owner chooses at the terminal."""
    from bflnode.node.api.dataset_choice import choice_text
    from bflnode.node.cli.datasets.approval import open_gate, refusals, require_dataset
    from bflnode.node.cli.datasets.questions import ask_dataset, has_terminal
    from bflnode.node.owner.binding import choose_dataset, require_usable
    from bflnode.node.owner.descriptions import AT_START, NEXT_ROUND, is_too_late, next_step
    from bflnode.node.owner.enrolment import register
    from bflnode.node.privacy.datasets.input_shapes import shape_warning
    from bflnode.node.privacy.ledger import Approval

    gate, context = open_gate(home, reader)
    view = context.task(found["id"])
    assert view is not None, "the node has just shown the task"
    # Checked first, because `register` charges the privacy budget for a registration that the chain would refuse.
    refusal = view.refusal
    if not refusal and found["status"] == "proposed":
        refusal = (
            f"validators have not accepted it yet: `bflnode task approve {found['number']}` registers once they do"
        )
    if not refusal and is_too_late(found, view):
        refusal = f"its last round has begun: `bflnode task approve {found['number']}` registers if it needs more sites"
    if refusal:
        raise CommandError(f"cannot take part in task {found['name']}: {refusal}")
    with refusals(f"cannot take part in task {found['name']}"):
        choice = choose_dataset(gate, context, view, name)
        if choice.options and may_ask and has_terminal():
            choice = choose_dataset(gate, context, view, ask_dataset(choice.options))
        if choice.is_fixed:
            require_dataset(gate, choice.dataset)
        name = require_usable(gate, context, view, choice).dataset
        body = register(gate, context, view, name, Approval.MANUAL, is_by_owner=True, note=choice.note)
    if choice.others:
        click.echo(choice_text(choice.facts), err=True)
    if warning := shape_warning(gate.store, view, name):
        click.echo(f"Warning: {warning}.", err=True)
    if (when := next_step(found, view, has_account=True)) not in (NEXT_ROUND, AT_START):
        click.echo(f"Warning: {when}.", err=True)
    return body, choice


@task.command("leave", epilog=examples("bflnode task leave", "bflnode task leave digits --json"))
@click.argument("reference", metavar="[TASK]", default="")
@sending_options
@command_errors()
def task_leave(reference: str, wait: bool, home: "Home", as_json: bool) -> None:
    """Leave a task after the current learning round.

    `task register` rejoins the task.
    """
    from bflnode.consensus.chain.transaction import TaskLeave
    from bflnode.consensus.codec.types import Hash
    from bflnode.node.actions.publishing.publish import require_open

    with reading(home) as reader:
        require_running(reader, home)
        own = reader.account()
        reference = _open_reference(reader, reference) or _only_task(reader, own, is_joined=True)
        if not reference and all(one["status"] in ENDED for one in reader.tasks()):
            raise CommandError("there is nothing to leave: no task is open")
        found = reader.task(reference=reference)
        require_open(found)
        if not (_takes_part(found, own["account"]) or _still_counts(found, own["account"])):
            raise CommandError(f"this node does not take part in task {found['name']}")
        answer = send(reader, home, TaskLeave(Hash(bytes.fromhex(found["id"]))), own, wait=wait)
    emit_sent(answer, as_json, f"this node leaves task {found['name']} after the current round")


task.add_command(task_publish)
task.add_command(task_result)


def _open_reference(reader: "Reader", reference: str) -> str:
    """The reference, or the id of the only open task if several have that name."""
    from bflnode.node.api.task_names import only_open_task

    return shared.selected["id"] if (shared := only_open_task(reader, reference)) else reference


def _only_task(reader: "Reader", own: "chain_types.Account", *, is_joined: bool) -> str:
    """The open task to register for or to leave when none is named; other members must not decide between several."""
    joined = {one["task"] for one in own["tasks"] if not one["is_leaving"]}
    found = [one for one in reader.tasks() if one["status"] not in ENDED and (one["id"] in joined) == is_joined]
    if len(found) > 1 and any(one["pay"] is not None for one in found):
        raise CommandError(f"several tasks are open: name one of {', '.join(short(one['id']) for one in found)}")
    return found[0]["id"] if len(found) == 1 else ""


def _still_counts(found: "learning_types.Task", account: str) -> bool:
    """With stable groups, a site that was dropped for missed rounds counts until it leaves."""
    from bflnode.consensus.chain.task import is_dropped

    sites = found["participants"] if (found["terms"] or {}).get("has_stable_groups") else []
    return any(one["account"] == account and is_dropped(one["misses"], is_leaving=one["is_leaving"]) for one in sites)


def _takes_part(found: "learning_types.Task", account: str) -> bool:
    return any(entry["account"] == account and not entry["is_leaving"] for entry in found["participants"])
