"""The commands by which the owner decides on tasks: `task pending`, `task approve` and `task reject`."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api._dataset_choice import choice_text
from bflnode.node.commands.console.advice import with_home
from bflnode.node.commands.console.options import (
    CommandError,
    command_errors,
    examples,
    local_options,
    reading,
    reading_options,
    rpc_url,
)
from bflnode.node.commands.console.output import emit, facts, notify, printable
from bflnode.node.commands.console.spellings import dataset_name
from bflnode.node.formatting import short
from bflnode.node.stewardship.descriptions import ENDED, MAX_REASON
from bflnode.node.stewardship.descriptions import NEXT_ROUND as NEXT_ROUND
from bflnode.node.stewardship.descriptions import next_step as next_step
from bflnode.node.stewardship.query_report import queries_of, query_facts, risk_facts
from bflnode.node.wait_notices import long_step

from ._dataset_question import ask_dataset
from .data_inheritance import has_terminal

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import Body
    from bflnode.node.api import chain_types
    from bflnode.node.api.learning_types import Task
    from bflnode.node.api.query_types import Query
    from bflnode.node.config.home import Home
    from bflnode.node.privacy.context import Context, TaskView
    from bflnode.node.privacy.gate import Gate
    from bflnode.node.queries.reader import Reader

approval_option = click.option(
    "--approval",
    type=click.Choice(["manual", "automatic"]),
    help="Approval of tasks published later: manual waits for `bflnode task approve`; automatic accepts tasks until "
    "the privacy budget is used up.",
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
        if status.get("privacy_fault"):
            raise CommandError(status["privacy_fault"])
        pending = status.get("pending_tasks", [])
        queries = local_queries(home, reader, dict.fromkeys((one["task"] for one in pending), ""))
        others = {one["task"]: one["dataset"] for one in pending if one["task"] not in queries}
        warnings = local_warnings(home, reader, others)
    for one in pending:
        if one["task"] in queries:
            one["query"] = queries[one["task"]]
        if one["task"] in warnings:
            one["warnings"] = warnings[one["task"]]
    lines = pending_facts(home, status) or [("pending", f"no task; approval is {status.get('approval', 'automatic')}")]
    emit(pending, as_json, lambda _: facts(lines))


@click.command(
    "approve",
    epilog=examples(
        "bflnode task approve 3",
        "bflnode task approve study --data consented",
        "bflnode task approve odds --exact",
        "bflnode task approve forest --exact --allow per-site",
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
    help="Accept one risk that `task show` names, such as per-site, changed-data or small-filter. Repeatable.",
)
@click.option(
    "--share-metrics",
    is_flag=True,
    help="Consent to reporting this site's test count and the task's metric for every round. They are "
    "published permanently: the site's own figures, or with secure aggregation only their sum over the sites.",
)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt that follows warnings at a terminal.")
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
) -> None:
    """Let a task use one dataset, and reserve its privacy cost.

    The node registers as soon as it runs and the task is open. Approval never overrides a dataset's policy or budget.
    `task show` shows the query and the risks of a task on tables beforehand. A recipe with frozen weights runs once,
    and must build the same ones as the requester's.
    """
    from bflnode.node.privacy.disclosure.consent import FEW_TEST_SAMPLES, METRICS_CONSENTS, needed_consents
    from bflnode.node.privacy.disclosure.on_chain import chain_facts
    from bflnode.node.privacy.disclosure.risks import CHANGED_DATA, REPEATED_QUERY, SMALL_FILTER
    from bflnode.node.privacy.owner._binding import SeveralDatasetsError
    from bflnode.node.privacy.owner.enrolment import Consent, check_base_model
    from bflnode.node.privacy.owner.query import risk_json
    from bflnode.node.privacy.preparation import manifest_model
    from bflnode.node.stewardship.approvals import Choices, prepare_approval
    from bflnode.node.stewardship.descriptions import few_rounds_warning

    risks_of_sums = set(allow) - {CHANGED_DATA, FEW_TEST_SAMPLES, REPEATED_QUERY, SMALL_FILTER}
    if (allow_differencing or risks_of_sums) and not exact:
        raise click.UsageError(f"{'--allow-differencing' if allow_differencing else '--allow'} needs --exact.")
    consent = Consent.DIFFERENCING if allow_differencing else Consent.EXACT if exact else Consent.NONE
    with reading(home) as reader:
        gate, context = open_gate(home, reader)
        task = _open_task(reader, context, reference)
        lateness = few_rounds_warning(reader.task(reference=task.key), task)
    if exact and not task.profile.needs_exact_consent:
        raise CommandError(f"task {printable(task.specification.name)} publishes no exact sums: omit --exact")
    shared: list[str] = []
    if share_metrics:
        shared = [one for one in needed_consents(gate.store, task) if one in METRICS_CONSENTS]
        if not shared:
            raise CommandError(f"task {printable(task.specification.name)} pools no metrics: omit --share-metrics")
        allow = tuple(dict.fromkeys((*allow, *shared)))
    with refusals(f"cannot approve task {task.specification.name}"):
        try:
            prepared = prepare_approval(gate, context, task, Choices(dataset_name(home, name), consent, allow))
        except SeveralDatasetsError as several:
            if yes or as_json or not has_terminal():
                raise
            prepared = prepare_approval(gate, context, task, Choices(ask_dataset(several.names), consent, allow))
        answer = prepared.offer
        if task.profile.needs_code_approval and not task.takes_part and manifest_model(home, task) is not None:
            prepared.check()
            with long_step(notify, "building the model to compare its frozen weights with the task's"):
                check_base_model(gate, task, prepared.entry.dataset)
        query, kept = answer.get("query"), chain_facts(answer.get("on_chain"))
        warnings = [("warning", one) for one in answer.get("warnings", ())]
        if (warnings or (query and query["warnings"])) and has_terminal() and not (yes or as_json):
            prepared.check()
            facts([*(query_facts(query) if query else ()), *warnings, *kept])
            click.confirm("Approve the task despite these warnings?", abort=True)
            query, warnings, kept = None, [], []
        if lateness and task.is_private and has_terminal() and not (yes or as_json):
            click.confirm(f"Warning: {lateness}. Approve the task?", abort=True)
        prepared.record()
    with reading(home) as reader:  # rounds may have passed during the review
        when = next_step(reader.task(reference=task.key), task, has_account=reader.account()["exists"])
        offer = f"task {short(task.key)} {answer['name']!r}" if when == ENDED else offer_text(home, answer)
        when = prepared.next_step(when) if reader.is_running else f"the node is stopped: {home.how_to_start}"
    risks = list(map(risk_json, prepared.risks))
    lines = [
        ("approved", offer),
        *_choice_facts(answer),
        *(query_facts({**query, "risks": [], "consents": {}}) if query else ()),
        *warnings,
        *kept,
        *risk_facts(risks, prepared.choices.accepted),
        ("next", when),
    ]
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
    from bflnode.node.stewardship.approvals import reject_task

    if len(reason) > MAX_REASON:
        raise click.BadParameter(f"it has {len(reason)} characters: use at most {MAX_REASON}", param_hint="--reason")
    with reading(home) as reader:
        gate, context = open_gate(home, reader)
        task = _open_task(reader, context, reference)
    name = printable(task.specification.name)
    note = reject_task(gate, context, task, printable(reason), partial(_send, home) if allow_differencing else None)
    answer = {"task": task.key, "name": task.specification.name, "reason": reason, "note": note}
    text = f"rejected task {name} ({short(task.key)}): it gets none of your data"
    emit(answer, as_json, lambda _: click.echo(f"{text}\n{with_home(note)}" if note else text))


def local_queries(home: "Home", reader: "Reader", datasets: dict[str, str]) -> "dict[str, Query]":
    """`queries_of` for a reading command. A node at --rpc has other data than this home, and so gets none."""
    if not datasets or rpc_url() is not None or "approval" not in reader.status():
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
    from bflnode.node.stewardship.approvals import task_warnings

    if not datasets or rpc_url() is not None or "approval" not in reader.status():
        return {}
    gate, context = open_gate(home, reader, is_writing=False)
    return {
        task.key: warnings
        for task in context.open_tasks
        if task.key in datasets and (warnings := task_warnings(gate, context, task, datasets[task.key]))
    }


@command_errors()
def open_gate(home: "Home", reader: "Reader", *, is_writing: bool = True) -> "tuple[Gate, Context]":
    """The gate of a home, and its context as the node sees it; raises `CommandError`."""
    from bflnode.node.operations import datasets

    return datasets.open_gate(home, reader, is_writing=is_writing)


@contextmanager
def refusals(action: str) -> Iterator[None]:
    """Turn a refusal by a policy or an unsuitable dataset into a command's error."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.models.architectures import UnknownArchitecture
    from bflnode.node.privacy.policy import PolicyError

    try:
        yield
    except (PolicyError, DatasetError, UnknownArchitecture) as error:
        raise CommandError(printable(f"{action}: {error}")) from error


def require_dataset(gate: "Gate", name: str) -> None:
    """Raise `CommandError` unless a dataset exists."""
    if name not in gate.store.names():
        raise CommandError(f"there is no dataset {name!r}: `bflnode data list` shows them")


def pending_facts(home: "Home", status: "chain_types.Status") -> list[tuple[str, object]]:
    """The lines of each pending task, and one that says how to decide."""
    if not status.get("pending_tasks"):
        return []
    from bflnode.node.privacy.disclosure.on_chain import chain_facts

    lines: list[tuple[str, object]] = []
    for one in status["pending_tasks"]:
        lines += [("pending", offer_text(home, one)), *(query_facts(one["query"], "  ") if "query" in one else ())]
        if choice := one.get("dataset_choice"):
            lines.append(("  also fitting", f"{', '.join(choice['others'])}: choose with --data NAME"))
        lines += [("  warning", warning) for warning in one.get("warnings", ())]
        lines += chain_facts(one.get("on_chain"), "  ")
    return [*lines, ("", "decide with `bflnode task approve ID` or `bflnode task reject ID`")]


def offer_text(home: "Home", offer: "chain_types.PendingTask") -> str:
    """A task's requester, dataset, privacy cost and pay in one line."""
    from bflnode.node.config.account_names import known_names, with_names
    from bflnode.node.formatting import tokens_text
    from bflnode.node.privacy.budget_text import cost_text

    requester = with_names(short(offer["requester"]), known_names(home))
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
    from bflnode.node.privacy.accounting.budget import balance
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.owner.setup import genesis_context

    context = genesis_context(home, home.load_genesis())
    return {
        "approval": "automatic" if context.is_automatic else "manual",
        "limit": context.limit or None,
        "limit_delta": balance(DatasetStore.of(home), context, "").delta,
    }


def approval_facts(answer: dict[str, Any]) -> list[tuple[str, str]]:
    """The result of `approval_json` as lines."""
    from bflnode.node.privacy.guarantee import APPROVALS, limit_text

    return [("approval", APPROVALS[answer["approval"]]), ("limit", limit_text(answer["limit"], answer["limit_delta"]))]


def _choice_facts(offer: "chain_types.PendingTask") -> list[tuple[str, str]]:
    return [("dataset", choice_text(offer["dataset_choice"]))] if "dataset_choice" in offer else []


def _send(home: "Home", body: "Body") -> None:
    from bflnode.node.commands.console.sending import require_running, send

    with reading(home) as reader:
        require_running(reader, home)
        send(reader, home, body, reader.account(), wait=True)


def _open_task(reader: "Reader", context: "Context", reference: str) -> "TaskView":
    from bflnode.node.stewardship.approvals import open_task

    if not reference.strip():
        raise click.UsageError("name the task by its number, name or id.")
    return open_task(reader, context, reference)
