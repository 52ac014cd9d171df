"""The `task publish` command."""

import json
from contextlib import nullcontext, redirect_stdout
from dataclasses import replace
from functools import partial
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.learning_types import ENDED
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import labels_of
from bflnode.node.cli.console.node_config import node_config_option
from bflnode.node.cli.console.options import CommandError, OwnPath, command_errors, examples, reading, require_terminal
from bflnode.node.cli.console.output import emit, notify, reading_bar
from bflnode.node.cli.console.sending import new_option, sending_options, show_resumed, wait_seconds
from bflnode.node.cli.console.spellings import dataset_name
from bflnode.node.cli.console.waiting_text import missing_text, sooner_text
from bflnode.node.support.formatting import moment, short

if TYPE_CHECKING:
    from bflnode.node.actions.publishing.requester_dataset import RequesterDataset
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.owner.approval_plan import ApprovalPlan
    from bflnode.node.queries.reader import Reader
    from bflnode.node.studies.repeats.matching import Repetition
    from bflnode.node.tasks.publish import Draft
    from bflnode.node.tasks.task_file import TaskSettings


@click.command(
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
