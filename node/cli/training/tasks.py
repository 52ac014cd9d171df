"""The `task` commands that list, show, publish, cancel, register for and leave tasks."""

import json
from contextlib import nullcontext, redirect_stdout, suppress
from dataclasses import replace
from functools import partial
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.errors import NO_TASKS
from bflnode.node.api.learning_types import ENDED
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import labels_of
from bflnode.node.cli.console.node_config import node_config_option
from bflnode.node.cli.console.options import (
    CommandError,
    OwnPath,
    command_errors,
    examples,
    full_option,
    reading,
    reading_options,
    require_options_after_verb,
    require_terminal,
    rpc_url,
)
from bflnode.node.cli.console.output import emit, notify, reading_bar, table
from bflnode.node.cli.console.sending import (
    emit_sent,
    new_option,
    require_running,
    send,
    sending_options,
    show_resumed,
    wait_seconds,
)
from bflnode.node.cli.console.spellings import dataset_name
from bflnode.node.cli.console.staleness import warn_if_stale
from bflnode.node.cli.console.waiting_text import missing_text, sooner_text
from bflnode.node.support.formatting import moment, short, task_title

from .task_result import task_result

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import TaskRegister
    from bflnode.consensus.codec.types import Hash
    from bflnode.node.actions.publishing.requester_dataset import RequesterDataset
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.owner.approval_plan import ApprovalPlan
    from bflnode.node.owner.binding import DatasetChoice
    from bflnode.node.queries.reader import Reader
    from bflnode.node.studies.repeats.matching import Repetition
    from bflnode.node.tasks.publish import Draft
    from bflnode.node.tasks.task_file import TaskSettings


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


@task.command(
    "publish",
    epilog=examples(
        "bflnode task publish patients-trial --approve",
        "bflnode task publish patients --approve",
        'bflnode task publish 3 --set \'sites=["north", "south", "east"]\'',
        "bflnode task publish --name photos --approve",
        "bflnode task publish --name risk --set outcome=died --approve",
        "bflnode task publish --name effect --set analysis=logistic --set formula='died == yes ~ arm'",
        "bflnode task publish examples/orders/digits.toml --dry-run",
        "bflnode task publish task.toml",
        "bflnode task publish task.toml --yes --json",
        "bflnode task publish task.toml --name lr-0.01 --set settings.lr=0.01",
    ),
)
@click.argument("file", metavar="[FILE.toml|TRIAL|TASK]", type=OwnPath(), required=False)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Show the cost, the reward split, the candidate participants, what members will see, and whether a task on "
    "tables is unlikely to beat training alone, without publishing.",
)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.option("--name", metavar="NAME", help="Task name, instead of the file's; tells the tasks of a sweep apart.")
@click.option("--python", metavar="PATH", default="", help="Interpreter for the task's recipe; default: bflnode's.")
@click.option(
    "--recipe-data",
    type=OwnPath(exists=True),
    help="Local .npz or folder on which the recipe's model is built and tried. It sizes lazy layers, shows whether a "
    "model with its own loss is a classifier, and serves a Flower client that reads its data first. Not published. "
    "Default with --approve: this node's dataset.",
)
@node_config_option
@click.option(
    "--set",
    "assignments",
    multiple=True,
    metavar="KEY=VALUE",
    help="Any task-file setting, such as rounds=5 or settings.lr=0.1; repeatable. Overrides the file.",
)
@click.option(
    "--approve",
    is_flag=True,
    help="Also approve the task for this node's data, as `task approve` does. That is checked before anything is paid.",
)
@click.option(
    "--exact",
    is_flag=True,
    help="With --approve: consent to exact sums, without differential privacy. Members may compute this site's size, "
    "means and counts.",
)
@click.option(
    "--allow",
    multiple=True,
    metavar="RISK",
    help="With --approve: give one named consent, as in `task approve`; code approves the task's recipe. Repeatable.",
)
@click.option("--allow-differencing", is_flag=True, help="With --approve and --exact: accept all differencing risks.")
@click.option("--share-metrics", is_flag=True, help="With --approve: consent to reporting this site's test metric.")
@click.option("--sandbox", is_flag=True, help="With --approve: train with the task's recipe in the sandbox.")
@click.option(
    "--data",
    "dataset",
    default="",
    metavar="NAME",
    help="The dataset that this node uses for the task, and whose dictionary, or classes and image size, are the "
    "default. Default: a fitting dataset with the task's name, or the only one that fits. If several fit, a terminal "
    "asks.",
)
@new_option
@sending_options
@command_errors()
def task_publish(
    file: Path | None, dry_run: bool, yes: bool, wait: bool, home: "Home", as_json: bool, **options: Any
) -> None:
    """Publish a task and pay for all its learning rounds.

    The settings come from the task file FILE.toml, from --set, or from both. The reward defaults to 0.01 tokens per
    round. A task on tables defaults to the dictionary of this node's table, or else the network's. A task on
    images defaults to the classes and the image size of this node's dataset, and to a model that suits them.

    TRIAL is the folder of `bflnode testnet run --data` or `--sites`, or its network.toml. The task gets the trial's
    model, settings, schema and code, but none of its data or trained models, and waits up to seven days for all
    members.

    TASK is the number or name of any member's earlier task, unless a file or a trial has that name. The new task gets
    its settings, schema and named sites, but none of its samples, models or code.

    Validators must accept the task. This node serves the task's files until they have them; then it may go offline.
    With Shapley pay, it must run again when training ends, to open the validation set.

    If the file names a recipe's folder, this command runs that code to build the initial model, also with --dry-run.
    """
    from bflnode.node.actions.publishing.publish import require_publishable
    from bflnode.node.actions.publishing.quote import unprotected_text
    from bflnode.node.actions.publishing.requester_dataset import DataRequest, review_dataset
    from bflnode.node.actions.publishing.review import review_draft
    from bflnode.node.cli.console.recipe_settings import parse_assignment
    from bflnode.node.cli.console.task_report import render_plan
    from bflnode.node.cli.datasets.questions import ask_dataset, has_terminal
    from bflnode.node.config.home import expanded
    from bflnode.node.privacy.disclosure.on_chain import chain_notice
    from bflnode.node.studies.repeats.matching import Repetition

    from . import publish_approval
    from .from_trial import review_trial, task_source, with_source_defaults
    from .publish_settings import own_classes_notes, publish_call, publish_settings, publishers_dataset

    if as_json and not (yes or dry_run):
        raise click.UsageError("--json cannot prompt for confirmation: give --yes, or --dry-run.")
    approval = _approval_options(home, options, wait=wait)
    trial, content, file = task_source(file, home, options)
    folder, full = file.parent if file else Path(), with_source_defaults(trial, content)
    given = options["assignments"], options["name"], approval["name"]
    settings = publish_settings(home, file, *given, content=full, is_approving=options["approve"])
    code = folder / expanded(settings.recipe)
    has_code = settings.needs_code_approval and code.is_dir()
    recipe, samples = code if has_code else None, options["recipe_data"]
    if options["approve"] and has_code and not samples:
        samples = publish_approval.recipe_samples(home, code, publishers_dataset(home, approval["name"], settings.name))
    order = draft_for_chain(settings, folder, home, {**options, "recipe_data": samples, "dataset": approval["name"]})
    call = publish_call(content, folder, options)
    repetition = Repetition(home, call, order)
    is_new = options.get("is_new", False)
    is_attempt = (lambda _: False) if is_new else repetition.is_attempt
    with reading(home) as reader:
        plan = review_draft(reader, home, order, is_attempt)
        if trial:
            review_trial(trial, home, order, plan, options)
        ask = ask_dataset if not (yes or dry_run or as_json) and has_terminal() else None
        request = DataRequest(approval["name"], options["approve"], asks_owner=options["approve"], ask=ask)
        own = review_dataset(reader, home, order, request, is_attempt)
        own.amend(plan)
        stated = dict(map(parse_assignment, options["assignments"])) if trial else call.settings
        if not (plan["has_schema"] or stated.keys() & {"classes", "initial", "evaluate"}):
            plan["notes"] += own_classes_notes(home, plan, approval["name"])
        planned = agreed = None
        if options["approve"]:
            chosen = {**options, **approval, "name": approval["name"] or own.dataset}
            planned = publish_approval.plan_publisher_approval(reader, home, order, chosen, recipe, is_attempt)
        if dry_run:
            from bflnode.node.actions.publishing.outlook import outlook_notes
            from bflnode.node.actions.publishing.plan_check import check_notes

            plan["notes"] += outlook_notes(home, order, own.dataset)
            plan["notes"] += check_notes(home, order, own.dataset)
            if planned is not None:
                publish_approval.amend(plan, planned)
            emit(plan, as_json, render_plan)
            return
        require_publishable(reader, home, order, plan, is_attempt)
        if planned is not None:
            agreed = publish_approval.require_approvable(planned, may_ask=request.ask is not None)
        if not yes:
            require_terminal("review the task with --dry-run, then give --yes")
            render_plan(plan)
            click.confirm(publish_approval.question(agreed) if agreed else "Publish this task?", abort=True)
        elif not as_json:
            unprotected = [unprotected_text(plan)] if plan["unprotected_files"] else []
            for line in (*unprotected, *chain_notice(plan["on_chain"]), *plan["notes"]):
                click.echo(line, err=True)
            click.echo(plan["start"], err=True)
        answer = _publish(reader, home, order, repetition, own=own, wait=wait, is_new=is_new)
        if not as_json and "task" in answer:
            approver = reader.account()["account"] if options["approve"] else ""
            answer["missing"] = missing_text(answer["task"], labels_of(reader), approver)
    answer |= {"start": plan["start"], "on_chain": plan["on_chain"]}
    answer |= {"notes": plan["notes"]} if plan["notes"] else {}
    answer |= {"dataset_choice": own.facts} if own.facts else {}
    if agreed is not None:
        _emit_and_approve(answer, home, agreed, approval["name"], as_json=as_json, yes=yes)
    else:
        emit(answer, as_json, _render_published)


def _publish(
    reader: "Reader",
    home: "Home",
    order: "Draft",
    repetition: "Repetition",
    *,
    own: "RequesterDataset",
    wait: bool,
    is_new: bool,
) -> dict[str, Any]:
    """Pay or resume, and wait for the validators. An interrupt of that wait leaves the payment unconfirmed."""
    from bflnode.node.actions.publishing.publish import publish_draft, wait_for_acceptance

    accepted: dict[str, learning_types.Task] = {}

    def follow(sent: "chain_types.Sent") -> None:
        accepted["task"] = found = wait_for_acceptance(reader, sent["id"], notify)
        if not repetition.has_signed(sent["id"]):
            for warning in filter(None, (repetition.weights_warning(found), repetition.settings_warning(found))):
                notify(warning)

    sent = publish_draft(
        reader,
        home,
        order,
        wait_s=wait_seconds(wait),
        notify=notify,
        is_attempt=repetition.is_attempt,
        record=own.recording(home, repetition.record_attempt),
        follow=follow if wait else None,
        is_new=is_new,
    )
    return {**sent, **accepted}


def _approval_options(home: "Home", options: dict[str, Any], *, wait: bool) -> dict[str, Any]:
    """The arguments for `task approve`, checked before anything is paid."""
    from bflnode.node.privacy.datasets.store import DatasetStore

    flags = {key: options[key] for key in ("exact", "allow", "allow_differencing", "share_metrics", "sandbox")}
    if any(flags.values()) and not options["approve"]:
        raise click.UsageError("--exact, --allow, --allow-differencing, --share-metrics and --sandbox need --approve.")
    if options["approve"] and not wait:
        raise click.UsageError("--approve needs the task in a block: leave out --no-wait.")
    name = dataset_name(home, options["dataset"])
    if name and name not in DatasetStore.of(home).names():
        raise CommandError(f"there is no dataset {name!r}: `bflnode data list` shows them")
    if options["approve"] and not DatasetStore.of(home.require()).names():
        raise CommandError("this node has no dataset: leave out --approve, or import one with `bflnode data add`")
    return {"name": name, **flags}


def _emit_and_approve(
    answer: dict[str, Any], home: "Home", agreed: "ApprovalPlan", name: str, *, as_json: bool, yes: bool
) -> None:
    """Report the published task, also if its approval fails. In JSON, the approval is the key `approval`."""
    from bflnode.node.cli.datasets.approval import approve_task, find_open_task, open_gate
    from bflnode.node.config.home import HomeError

    task_id, printed = answer["task"]["id"], StringIO()
    if not as_json:
        emit(answer, as_json, partial(_render_published, is_approving=True))
    try:
        with redirect_stdout(printed) if as_json else nullcontext():
            with reading(home) as reader:
                gate, context = open_gate(home, reader)
                view = find_open_task(reader, context, task_id)
            request = replace(agreed.request, choices=replace(agreed.request.choices, dataset=name))
            approve_task(gate, context, view, request, as_json=as_json, yes=yes, agreed=agreed)
    except (click.ClickException, HomeError) as error:
        if answer["task"]["status"] in ENDED:  # the command has resumed an earlier one
            raise CommandError("the task is over, so nothing was approved: to publish another, add --new") from error
        retry = f"do not publish it again, but use `bflnode task approve {short(task_id)}`"
        raise CommandError(f"{str(error).rstrip('.')}. The task is published: {retry}") from error
    finally:
        if as_json:
            emit({**answer, "approval": json.loads(printed.getvalue() or "null")}, as_json, _render_published)


@command_errors()
def draft_for_chain(settings: "TaskSettings", folder: Path, home: "Home", for_recipe: dict[str, Any]) -> "Draft":
    """Draft a task with a progress bar. `for_recipe` has --python, --recipe-data, --node-config and --data."""
    from bflnode.node.actions.publishing.drafting import draft_task
    from bflnode.node.tasks.recipe_task import RecipeSite

    options = (for_recipe.get("python", ""), for_recipe.get("recipe_data"), for_recipe.get("node_config") or {})
    site = RecipeSite(*options) if any(options) else None
    with reading_bar() as progress:
        dataset = for_recipe.get("dataset", "")
        return draft_task(home, settings, folder, site=site, progress=progress, notify=notify, dataset=dataset)


def _render_published(answer: dict[str, Any], *, is_approving: bool = False) -> None:
    found: learning_types.Task | None = answer.get("task")
    if found is None:
        state = f"in block {answer['height']}" if answer["status"] == "included" else "waiting for a block"
        click.echo(f"transaction {answer['id']} is {state}: check the outcome with `bflnode tx ID`")
        show_resumed(answer)
        return
    click.echo(f"task {found['name']} ({short(found['id'])}) is in block {answer['height']}")
    show_resumed(answer)
    if reason := found["status_reason"]:
        click.echo(reason)
    if found["status"] == "cancelled":
        click.echo("the task was cancelled, and its unspent escrow is refunded")
    elif found["status"] == "proposed":
        click.echo(
            f"validators have until {moment(found['closes_ms'])} to accept it; keep this node running until then: "
            f"`bflnode task show {short(found['id'])}` lists the missing validators"
        )
    elif found["status"] == "done":
        click.echo(with_home(f"the task has finished: get the result with `bflnode task result {short(found['id'])}`"))
    elif found["status"] == "valuing":
        click.echo("training has ended; keep this node running until it has opened the validation set")
        click.echo(with_home(f"wait for the result with `bflnode task result {short(found['id'])} --wait`"))
    else:
        click.echo("validators have accepted the task and have its files: this node may go offline")
        if found["pay"] == "shapley":
            click.echo("it must run again when training ends, to open the validation set; otherwise nothing is valued")
        own = with_home("sites with manual approval, also your own, must approve it: see `bflnode task pending`")
        click.echo("other sites with manual approval must approve it" if is_approving else own)
        if missing := answer.get("missing"):
            click.echo(f"not registered yet: {missing}. Manual approval: `bflnode task approve {found['number']}`")
        if sooner := sooner_text(found):
            click.echo(with_home(f"to start sooner, {sooner}"))
        click.echo(with_home(f"wait for the result with `bflnode task result {short(found['id'])} --wait`"))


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
        answer = send(reader, home, TaskLeave(_id(found)), own, wait=wait)
    emit_sent(answer, as_json, f"this node leaves task {found['name']} after the current round")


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


def _id(found: "learning_types.Task") -> "Hash":
    from bflnode.consensus.codec.types import Hash

    return Hash(bytes.fromhex(found["id"]))
