"""The commands by which the owner decides on tasks: `task pending`, `task approve` and `task reject`."""

import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.dataset_choice import choice_text
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import labels_of
from bflnode.node.cli.console.options import (
    CommandError,
    OwnPath,
    command_errors,
    examples,
    local_options,
    reading,
    reading_options,
    rpc_url,
)
from bflnode.node.cli.console.output import emit, facts, notify, printable, reading_bar
from bflnode.node.cli.console.spellings import dataset_name
from bflnode.node.cli.console.waiting_text import awaited_text, rejection_text
from bflnode.node.owner.descriptions import ENDED, MAX_REASON, next_step, outdated_notes
from bflnode.node.owner.query_report import named_site_facts, offer_facts, queries_of, query_facts, risk_facts
from bflnode.node.support.formatting import short

from .questions import ask_dataset, has_terminal
from .recipe_output import show_output

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import Body
    from bflnode.node.api import chain_types
    from bflnode.node.api.learning_types import Task
    from bflnode.node.api.query_types import Query
    from bflnode.node.config.home import Home
    from bflnode.node.owner.approval_plan import ApprovalPlan, ApprovalRequest
    from bflnode.node.owner.approvals import Choices, PreparedApproval
    from bflnode.node.privacy.context import GateContext, TaskView
    from bflnode.node.privacy.gate import Gate
    from bflnode.node.queries.reader import Reader

approval_option = click.option(
    "--approval",
    type=click.Choice(["manual", "automatic"]),
    help="Approval of tasks published later: manual, the default, waits for `bflnode task approve`; automatic accepts "
    "tasks until the privacy budget is used up.",
)


@click.command("pending", epilog=examples("bflnode task pending", "bflnode task pending --json"))
@reading_options
def task_pending(home: "Home", as_json: bool) -> None:
    """List the tasks that wait for your approval.

    Shows each task's requester, dataset, privacy cost, net pay and model. For a task on tables, also shows its query
    and the rows that it keeps and drops at this site (not with --rpc). If no dataset fits, shows the next step.
    """
    with reading(home) as reader:
        status = reader.status()
        if status["privacy_fault"]:
            raise CommandError(status["privacy_fault"])
        pending = status["pending_tasks"]
        offers = [one for one in pending if not one.get("is_left_out")]
        queries = local_queries(home, reader, dict.fromkeys((one["task"] for one in offers), ""))
        others = {one["task"]: one["dataset"] for one in offers if one["task"] not in queries}
        warnings = local_warnings(home, reader, others)
        notes = [("note", note) for note in outdated_notes(reader.tasks())]
    for one in pending:
        if one["task"] in queries:
            one["query"] = queries[one["task"]]
        if one["task"] in warnings:
            one["warnings"] = warnings[one["task"]]
    lines = pending_facts(home, status) or [("pending", f"no task; approval is {status['approval']}")]
    emit(pending, as_json, lambda _: facts([*lines, *notes]))


@click.command(
    "approve",
    epilog=examples(
        "bflnode task approve 3",
        "bflnode task approve study --data consented",
        "bflnode task approve odds --exact",
        "bflnode task approve forest --exact --allow no-privacy --allow histograms",
        "bflnode task approve photos --allow download --allow embedding",
        "bflnode task approve scans --recipe my-recipe",
        "bflnode task approve digits --share-metrics",
    ),
)
@click.argument("reference", metavar="TASK")
@click.option(
    "--data",
    "name",
    default="",
    metavar="NAME",
    help="The dataset to use. Default: the one named at publication, a fitting one with the task's name, or the only "
    "usable one. If there are several, a terminal asks.",
)
@click.option(
    "--exact",
    is_flag=True,
    help="Consent to exact sums, as in an analysis, giving up differential privacy for the dataset. "
    "Members may compute this site's size, means and counts.",
)
@click.option(
    "--allow-differencing",
    is_flag=True,
    help="With --exact: accept all differencing risks at once, which can expose single records or a site's totals. "
    "Prefer --allow, which keeps the other safeguards.",
)
@click.option(
    "--allow",
    multiple=True,
    metavar="RISK",
    help="Give one named consent, such as histograms, per-site, changed-data, download or embedding. no-privacy lifts "
    "a table's default differential privacy for this task, until the data changes. Repeatable.",
)
@click.option(
    "--share-metrics",
    is_flag=True,
    help="Consent to reporting this site's test count and the task's metric for every round. They are "
    "published permanently: the site's own figures, or with secure aggregation only their sum over the sites.",
)
@click.option(
    "--recipe",
    "code",
    type=OwnPath(exists=True, file_okay=False),
    metavar="FOLDER",
    help="Your reviewed copy of the task's code. Approves it for the dataset, as `recipe add` does, and runs it.",
)
@click.option("--sandbox", is_flag=True, help="Run that code without the network, the keys or other datasets.")
@click.option("--yes", is_flag=True, help="Ask nothing at a terminal. This gives no consent.")
@local_options
def task_approve(
    reference: str,
    name: str,
    home: "Home",
    as_json: bool,
    *,
    exact: bool = False,
    allow_differencing: bool = False,
    allow: tuple[str, ...] = (),
    yes: bool = False,
    share_metrics: bool = False,
    code: Path | None = None,
    sandbox: bool = False,
) -> None:
    """Let a task use one dataset, and do everything that it needs at this site.

    If the task needs further consents or steps, a terminal lists them and asks once: privacy, exact sums, named risks,
    the task's code, an encoder's download, and embedding the images that this home has imported. Without a terminal,
    one refusal prints the command with all missing options. Nothing is downloaded, run or embedded before that.

    Approval never overrides `--privacy required`, a budget, or a dataset's other restrictions. It reserves the privacy
    cost, and the node registers as soon as it runs and the task is open. A recipe with frozen weights runs once, and
    must build the same ones as the requester's.
    """
    from bflnode.node.owner.approval_plan import ApprovalRequest
    from bflnode.node.privacy.disclosure.task_consents import CODE

    flags = {"exact": exact, "allow_differencing": allow_differencing, "share_metrics": share_metrics}
    with reading(home) as reader:
        gate, context = open_gate(home, reader)
        task = find_open_task(reader, context, reference)
    if exact and not task.profile.needs_exact_consent:
        raise CommandError(f"task {printable(task.specification.name)} publishes no exact sums: omit --exact")
    choices = owners_choices(gate, task, name, {**flags, "allow": (*allow, *[CODE] * (code is not None))})
    approve_task(gate, context, task, ApprovalRequest(choices, code, sandbox), as_json=as_json, yes=yes)


def owners_choices(gate: "Gate", task: "TaskView", name: str, flags: Mapping[str, Any]) -> "Choices":
    """The choices that the options --exact, --allow-differencing, --allow and --share-metrics stand for."""
    from bflnode.node.owner.approvals import Choices
    from bflnode.node.owner.enrolment import Consent
    from bflnode.node.privacy.disclosure.consent import needed_consents
    from bflnode.node.privacy.disclosure.risks import METRICS_CONSENTS

    if flags["allow_differencing"] and not flags["exact"]:
        raise click.UsageError("--allow-differencing needs --exact.")
    if (unknown := _risks_of_sums(flags["allow"])) and not task.profile.needs_exact_consent:
        raise click.UsageError(f"a task without exact sums has no consent named {printable(unknown[0])!r}: omit it.")
    shared: list[str] = []
    if flags["share_metrics"]:
        shared = [one for one in needed_consents(gate.store, task) if one in METRICS_CONSENTS]
        if not shared:
            raise CommandError(f"task {printable(task.specification.name)} pools no metrics: omit --share-metrics")
    consent = Consent.DIFFERENCING if flags["allow_differencing"] else Consent.EXACT if flags["exact"] else Consent.NONE
    return Choices(dataset_name(gate.store.home, name), consent, tuple(dict.fromkeys((*flags["allow"], *shared))))


def _risks_of_sums(named: tuple[str, ...]) -> list[str]:
    """The names that no task without exact sums needs."""
    from bflnode.node.owner.approval_plan import STEPS
    from bflnode.node.privacy.disclosure.consent import FEW_TEST_SAMPLES
    from bflnode.node.privacy.disclosure.risks import (
        CHANGED_DATA,
        METRICS_CONSENTS,
        OTHER_SITES,
        REPEATED_QUERY,
        SITE_TOTALS,
        SMALL_FILTER,
    )
    from bflnode.node.privacy.disclosure.task_consents import TASK_CONSENTS

    others = {CHANGED_DATA, FEW_TEST_SAMPLES, OTHER_SITES, REPEATED_QUERY, SITE_TOTALS, SMALL_FILTER, *TASK_CONSENTS}
    return [one for one in named if one not in (*others, *STEPS, *METRICS_CONSENTS)]


@command_errors()
def approve_task(
    gate: "Gate",
    context: "GateContext",
    task: "TaskView",
    request: "ApprovalRequest",
    *,
    as_json: bool,
    yes: bool,
    agreed: "ApprovalPlan | None" = None,
) -> None:
    """Plan an approval, ask or refuse once, and carry it out. `agreed` is the plan for the draft of an own task."""
    from bflnode.node.actions.approval import carry_out
    from bflnode.node.owner.approval_plan import plan_approval
    from bflnode.node.owner.descriptions import few_rounds_warning
    from bflnode.node.privacy.disclosure.task_consents import CODE
    from bflnode.node.reports.record_text import chain_facts

    from .approval_text import consent_clause, plan_facts, refusal

    home, action = gate.store.home, f"cannot approve task {task.specification.name}"
    may_ask, given = has_terminal() and not (yes or as_json), request.choices
    with reading(home) as reader:
        lateness = few_rounds_warning(reader.task(reference=task.key), task) if task.is_private else ""
    with refusals(action):
        plan = plan_approval(gate, context, task, request, ask_dataset if may_ask else None)
        if may_ask and plan.has(CODE) and plan.request.code is None:
            folder = click.prompt("Folder with your reviewed copy of the task's code", type=OwnPath(), err=True)
            choices = replace(given, dataset=plan.request.choices.dataset)
            plan = plan_approval(gate, context, task, replace(request, choices=choices, code=Path(str(folder))))
        if plan.lacking and not may_ask:
            command = _complete_command(plan, yes=yes, as_json=as_json)
            raise refusal(plan, action, command, is_exact_usage=bool(_risks_of_sums(given.named)))
        if plan.has(CODE) and plan.request.code is None:
            raise CommandError(printable(f"{action}: run `{_complete_command(plan, yes=yes, as_json=as_json)}`"))
        has_news = set(plan.warnings) - set(agreed.warnings if agreed else ()) or (plan.has(CODE) and not agreed)
        is_asked = may_ask and bool(plan.lacking or has_news or lateness)
        if is_asked:
            offer, late = plan.prepared.offer, [("warning", lateness)] * bool(lateness)
            facts([("task", offer_text(home, offer)), *chain_facts(offer.get("on_chain")), *late, *plan_facts(plan)])
            click.confirm(f"Approve the task{consent_clause(plan)}?", abort=True)
        with reading_bar() as progress:
            reviewed = agreed.prepared.entry if agreed and not is_asked else None
            confirm = partial(click.confirm, "Approve the task despite these warnings?") if may_ask else None
            approved = carry_out(plan, reviewed=reviewed, notify=notify, progress=progress, confirm=confirm)
    _report_approval(plan, approved, as_json=as_json, is_shown=is_asked, is_requester=agreed is not None)


def _complete_command(plan: "ApprovalPlan", *, yes: bool, as_json: bool) -> str:
    request = plan.request
    options = [
        f"--data {request.choices.dataset}" * bool(request.choices.dataset),
        request.choices.options(recipe=f"--recipe {shlex.quote(str(request.code or 'FOLDER'))}"),
        *("--sandbox" * request.sandbox, "--yes" * yes, "--json" * as_json),
    ]
    return " ".join(filter(None, (f"bflnode task approve {short(plan.prepared.task.key)}", *options)))


def _report_approval(
    plan: "ApprovalPlan", approved: "PreparedApproval", *, as_json: bool, is_shown: bool, is_requester: bool
) -> None:
    """`is_shown` leaves out the lines that the question had."""
    from bflnode.node.owner.query import risk_json
    from bflnode.node.reports.record_text import chain_facts

    home, task, answer = approved.gate.store.home, approved.task, approved.offer
    with reading(home) as reader:  # rounds may have passed during the review
        found, account = reader.task(reference=task.key), reader.account()
        when = next_step(found, task, has_account=account["exists"])
        offer = f"task {short(task.key)} {answer['name']!r}" if when == ENDED else offer_text(home, answer)
        when = approved.next_step(when) if reader.is_running else f"the node is stopped: {home.how_to_start}"
        is_waiting = found["attendance"]["start"] and not is_requester
        missing = awaited_text(found, labels_of(reader), account["account"]) if is_waiting else ""
    risks = list(map(risk_json, plan.risks))
    lines: list[tuple[str, object]] = [("approved", offer), *_choice_facts(answer)]
    if not is_shown:
        lines += offer_facts(answer)
        lines += [("warning", one) for one in plan.warnings]
        lines += [] if is_requester else chain_facts(answer.get("on_chain"))  # `task publish` has shown them
        lines += risk_facts(risks, plan.request.choices.accepted)
    lines += [("next", when), *[("waits for", missing)] * bool(missing)]
    emit({**answer, "risks": risks, "next": when}, as_json, lambda _: facts(lines))


@click.command(
    "reject",
    epilog=examples(
        "bflnode task reject 3",
        'bflnode task reject study --reason "no consent"',
        "bflnode task reject study --allow-differencing",
    ),
)
@click.argument("reference", metavar="TASK")
@click.option("--reason", default="", help="A note for the audit report; the requester does not see it.")
@click.option(
    "--allow-differencing",
    is_flag=True,
    help="Consent on the chain that the other sites run this exact analysis without yours. Subtracting it from "
    "earlier results can then give this site's totals. This cannot be revoked.",
)
@local_options
def task_reject(reference: str, reason: str, home: "Home", as_json: bool, *, allow_differencing: bool = False) -> None:
    """Keep this node out of a task.

    `task approve` reverses the decision. If this site took part in earlier exact analyses, the other sites refuse to
    run a new one without it, unless you give --allow-differencing.
    """
    from bflnode.node.owner.approvals import reject_task

    if len(reason) > MAX_REASON:
        raise click.BadParameter(f"it has {len(reason)} characters: use at most {MAX_REASON}", param_hint="--reason")
    with reading(home) as reader:
        gate, context = open_gate(home, reader)
        task = find_open_task(reader, context, reference)
        wait = rejection_text(reader.task(reference=task.key))
    name = printable(task.specification.name)
    note = reject_task(gate, context, task, printable(reason), partial(_send, home) if allow_differencing else None)
    answer = {"task": task.key, "name": task.specification.name, "reason": reason, "note": note}
    text = f"rejected task {name} ({short(task.key)}): it gets none of your data"
    emit(answer, as_json, lambda _: click.echo("\n".join((text, *map(with_home, filter(None, (note, wait)))))))


def local_queries(home: "Home", reader: "Reader", datasets: dict[str, str]) -> "dict[str, Query]":
    """`queries_of` for a reading command. A node at --rpc has other data than this home, and so gets none."""
    if not datasets or rpc_url() is not None:
        return {}
    return queries_of(*open_gate(home, reader, is_writing=False), datasets)


def may_have_warnings(reader: "Reader", task: "Task") -> bool:
    """Whether `local_warnings` is worth its seconds of imports. It warns about recipes and already trained models.

    The initial model of the chain's first task precedes all training on that chain.
    """
    from bflnode.node.api.errors import QuestionError

    if task["needs_code_approval"]:
        return True
    try:
        first = reader.task(reference="0") if task["number"] else task
    except QuestionError:
        return True
    return bool(first["number"] or first["specification"]["initial_model"] != task["specification"]["initial_model"])


def local_warnings(home: "Home", reader: "Reader", datasets: dict[str, str]) -> dict[str, list[str]]:
    """As `local_queries`, the warnings about open tasks that have no query."""
    from bflnode.node.owner.approvals import task_warnings

    if not datasets or rpc_url() is not None:
        return {}
    gate, context = open_gate(home, reader, is_writing=False)
    return {
        task.key: warnings
        for task in context.open_tasks
        if task.key in datasets and (warnings := task_warnings(gate, context, task, datasets[task.key]))
    }


@command_errors()
def open_gate(home: "Home", reader: "Reader", *, is_writing: bool = True) -> "tuple[Gate, GateContext]":
    """The gate of a home, and its context as the node sees it; raises `CommandError`."""
    from bflnode.node.owner.approvals import load_gate

    return load_gate(home, reader, is_writing=is_writing)


@contextmanager
def refusals(action: str) -> Iterator[None]:
    """Turn a refusal by a policy or an unsuitable dataset into a command's error."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.models.architectures import UnknownArchitecture
    from bflnode.fl.recipes.installation import RecipeError
    from bflnode.node.privacy.policy import PolicyError

    try:
        yield
    except RecipeError as error:
        show_output(error.output)
        raise CommandError(printable(f"{action}: {error}")) from error
    except (PolicyError, DatasetError, UnknownArchitecture) as error:
        raise CommandError(printable(f"{action}: {error}")) from error


def require_dataset(gate: "Gate", name: str) -> None:
    """Raise `CommandError` unless a dataset exists."""
    if name not in gate.store.names():
        raise CommandError(f"there is no dataset {name!r}: `bflnode data list` shows them")


def pending_facts(home: "Home", status: "chain_types.Status") -> list[tuple[str, object]]:
    """The lines of each pending task, and one that says how to decide."""
    if not status["pending_tasks"]:
        return []
    from bflnode.node.reports.record_text import chain_facts

    lines: list[tuple[str, object]] = []
    for one in status["pending_tasks"]:
        lines += [("pending", offer_text(home, one)), *(query_facts(one["query"], "  ") if "query" in one else ())]
        lines += named_site_facts(one, "  ")
        if choice := one.get("dataset_choice"):
            lines.append(("  also fitting", f"{', '.join(choice['others'])}: choose with --data NAME"))
        lines += [("  warning", warning) for warning in one.get("warnings", ())]
        lines += [] if one.get("is_left_out") else chain_facts(one.get("on_chain"), "  ")
    return [*lines, ("", "decide with `bflnode task approve ID` or `bflnode task reject ID`")]


def offer_text(home: "Home", offer: "chain_types.PendingTask") -> str:
    """A task's requester, dataset, privacy cost and pay in one line."""
    from bflnode.node.config.account_labels import with_names
    from bflnode.node.config.account_names import known_names
    from bflnode.node.privacy.budget_text import cost_text
    from bflnode.node.support.formatting import tokens_text

    requester = with_names(short(offer["requester"]), known_names(home))
    if offer.get("is_left_out"):
        return f"task {short(offer['task'])} {offer['name']!r} from {requester}: {offer['obstacle']}"
    text = (
        f"task {short(offer['task'])} {offer['name']!r} from {requester}: "
        f"dataset {offer['dataset'] or '(none)'}, "
        f"{cost_text(offer)}, net pay about {tokens_text(offer['net_pay'])}"
    )
    if "analysis" in offer:
        text += "" if "query" in offer else f", analysis {offer['analysis']} (`bflnode task show` has its query)"
    elif "model_label" in offer and not offer.get("is_exact"):
        text += f", model {offer['model_label']}"
    return (
        f"{text}. {'Not allowed' if offer['dataset'] else 'Not ready'}: {offer['obstacle']}"
        if offer["obstacle"]
        else text
    )


def approval_json(home: "Home") -> dict[str, Any]:
    """The approval mode and the privacy limit of a home that has just got its genesis."""
    from bflnode.node.owner.setup import genesis_context
    from bflnode.node.privacy.accounting.budget import balance
    from bflnode.node.privacy.datasets.store import DatasetStore

    context = genesis_context(home, home.load_genesis())
    return {
        "approval": "automatic" if context.is_automatic else "manual",
        "limit": context.limit or None,
        "limit_delta": balance(DatasetStore.of(home), context, "").delta,
    }


def approval_facts(answer: dict[str, Any]) -> list[tuple[str, str]]:
    """The result of `approval_json` as lines."""
    from bflnode.node.privacy.budget_text import APPROVALS
    from bflnode.node.privacy.guarantee import limit_text

    return [("approval", APPROVALS[answer["approval"]]), ("limit", limit_text(answer["limit"], answer["limit_delta"]))]


def _choice_facts(offer: "chain_types.PendingTask") -> list[tuple[str, str]]:
    return [("dataset", choice_text(offer["dataset_choice"]))] if "dataset_choice" in offer else []


def _send(home: "Home", body: "Body") -> None:
    from bflnode.node.cli.console.sending import require_running, send

    with reading(home) as reader:
        require_running(reader, home)
        send(reader, home, body, reader.account(), wait=True)


def find_open_task(reader: "Reader", context: "GateContext", reference: str) -> "TaskView":
    """The open task that a command's argument names."""
    from bflnode.node.owner.approvals import open_task

    if not reference.strip():
        raise click.UsageError("name the task by its number, name or id.")
    return open_task(reader, context, _confirmed_namesake(reader, reference) or reference)


def _confirmed_namesake(reader: "Reader", reference: str) -> str:
    """The id of the only open task of a name that several members have used, once a person has seen its requester."""
    from bflnode.node.api.task_names import only_open_task, open_namesake
    from bflnode.node.config.account_labels import named_account

    options = click.get_current_context().params
    if not has_terminal() or options.get("yes") or options.get("as_json") or open_namesake(reader, reference):
        return ""
    if (shared := only_open_task(reader, reference)) is None:
        return ""
    task = shared.selected
    requester = named_account(task["requester"], reader.names())
    question = f"The only open task named {task['name']} is number {task['number']}, from {requester}. Do you mean it?"
    click.confirm(printable(question), abort=True, err=True)
    return task["id"]
