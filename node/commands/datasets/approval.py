"""The commands by which the owner decides on tasks: `task pending`, `task approve` and `task reject`."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.commands.console.advice import with_home
from bflnode.node.commands.console.options import (
    CommandError,
    examples,
    local_options,
    reading,
    reading_options,
    rpc_url,
)
from bflnode.node.commands.console.output import emit, facts, printable
from bflnode.node.formatting import short

from .data_inheritance import has_terminal
from .query_report import queries_of, query_facts

if TYPE_CHECKING:
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.api.query_types import Query
    from bflnode.node.config.home import Home
    from bflnode.node.privacy.context import Context, TaskView
    from bflnode.node.privacy.gate import Gate
    from bflnode.node.queries.reader import Reader

MAX_REASON = 500
"""Characters of a rejection's reason, which stays in the privacy ledger for good."""

NEXT_ROUND = "the node takes part from the next round"

ABSTAINED = "The chain has your consent that the other sites run it without yours."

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
    for one in pending:
        if one["task"] in queries:
            one["query"] = queries[one["task"]]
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
@click.option("--data", "name", default="", metavar="NAME", help="The dataset to use; needed if several are usable.")
@click.option(
    "--exact",
    is_flag=True,
    help="Consent to exact sums, as in an analysis, giving up differential privacy for the dataset.",
)
@click.option(
    "--allow-differencing",
    is_flag=True,
    help="With --exact: allow other rows, values or sites than earlier analyses had. Members can then subtract the "
    "results, which can expose single records or a site's totals.",
)
@click.option(
    "--allow",
    multiple=True,
    metavar="CONSENT",
    help="With --exact: accept a further risk that `task show` names, such as per-site or histograms. Repeatable.",
)
@click.option(
    "--share-metrics",
    is_flag=True,
    help="Consent to reporting this site's test count and the task's metric for every global model. They are "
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
    `task show` shows the query of a task on tables beforehand.
    """
    from bflnode.node.privacy.consent import METRICS_CONSENTS, NAMED_CONSENTS, needed_consents
    from bflnode.node.privacy.enrolment import Consent, approval_entry, approve, usable_datasets
    from bflnode.node.privacy.overview import offer

    if (allow_differencing or allow) and not exact:
        raise click.UsageError(f"{'--allow-differencing' if allow_differencing else '--allow'} needs --exact.")
    consent = Consent.DIFFERENCING if allow_differencing else Consent.EXACT if exact else Consent.NONE
    with reading(home) as reader:
        gate, context = open_gate(home, reader)
        task = _open_task(reader, context, reference)
        when = next_step(reader.task(reference=task.key), task, has_account=reader.account()["exists"])
        if not reader.is_running:
            when = f"the node is stopped: {home.how_to_start}"
    if exact and not task.profile.needs_exact_consent:
        raise CommandError(f"task {printable(task.specification.name)} publishes no exact sums: omit --exact")
    shared: list[str] = []
    if share_metrics:
        shared = [one for one in needed_consents(gate.store, task) if one in METRICS_CONSENTS]
        if not shared:
            raise CommandError(f"task {printable(task.specification.name)} pools no metrics: omit --share-metrics")
        allow = tuple(dict.fromkeys((*allow, *shared)))
    with refusals(f"cannot approve task {task.specification.name}"), _with_named_consents(gate, task, allow):
        _require_room(context, task)
        binding = gate.ledger.binding(task.key)
        name = name or (binding.dataset if binding else "")
        if not name and task.takes_part:
            raise CommandError("this node is registered for the task: give the registered dataset with --data NAME")
        usable = [name] if name else usable_datasets(gate, context, task, consent, named=allow)
        if len(usable) > 1:
            raise CommandError(f"the datasets {', '.join(usable)} all fit the task: choose one with --data NAME")
        require_dataset(gate, usable[0])
        answer = offer(gate, context, task, usable[0])
        if when == NEXT_ROUND and exact and not allow_differencing:
            when = _awaited_sites(gate, context, task, usable[0]) or when
        if query := queries_of(gate, context, {task.key: usable[0]}).get(task.key):
            answer["query"] = query
            query["refusal"] = ""  # `approve` decides, with the owner's overrides
            query["warnings"] += _absence_warnings(gate, context, task, usable[0]) if allow_differencing else ()
            if query["warnings"] and has_terminal() and not (yes or as_json):
                gate.check(context, task, approval_entry(gate, context, task, usable[0], consent, named=allow))
                facts(query_facts(query))
                click.confirm("Approve the task despite these warnings?", abort=True)
                query = None
        approve(gate, context, task, usable[0], consent, named=allow)
    lines = [("approved", offer_text(home, answer)), *(query_facts(query) if query else ()), ("next", when)]
    lines[1:1] = [("consent", NAMED_CONSENTS[one].risk) for one in shared]
    emit({**answer, "next": when}, as_json, lambda _: facts(lines))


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
    from bflnode.node.privacy.enrolment import reject

    if len(reason) > MAX_REASON:
        raise click.BadParameter(f"it has {len(reason)} characters: use at most {MAX_REASON}", param_hint="--reason")
    with reading(home) as reader:
        gate, context = open_gate(home, reader)
        task = _open_task(reader, context, reference)
    name = printable(task.specification.name)
    if task.takes_part:
        raise CommandError(f"this node already takes part in task {name}: run `bflnode task leave {short(task.key)}`")
    if allow_differencing:
        _abstain(home, task)
    reject(gate, task, printable(reason))
    note = ABSTAINED if allow_differencing else _abstention_advice(gate, context, task)
    answer = {"task": task.key, "name": task.specification.name, "reason": reason, "note": note}
    text = f"rejected task {name} ({short(task.key)}): it gets none of your data"
    emit(answer, as_json, lambda _: click.echo(f"{text}\n{with_home(note)}" if note else text))


def local_queries(home: "Home", reader: "Reader", datasets: dict[str, str]) -> "dict[str, Query]":
    """`queries_of` for a reading command. A node at --rpc has other data than this home, and so gets none."""
    if not datasets or rpc_url() is not None or "approval" not in reader.status():
        return {}
    return queries_of(*open_gate(home, reader, is_writing=False), datasets)


def open_gate(home: "Home", reader: "Reader", *, is_writing: bool = True) -> "tuple[Gate, Context]":
    """The gate of a home, and its context as the node sees it."""
    from bflnode.node.privacy.context import Context
    from bflnode.node.privacy.gate import Gate
    from bflnode.node.privacy.history import import_history
    from bflnode.node.privacy.recovery import recover
    from bflnode.node.privacy.store import DatasetStore
    from bflnode.node.state.journal import Journal

    if "approval" not in reader.status():
        raise CommandError(f"an older version, which enforces no dataset policies, runs on {home.root}: restart it")
    store, context = DatasetStore.of(home), Context.from_json(reader.privacy_context())
    import_history(store, context, Journal(home.rounds), is_durable=is_writing)
    if is_writing:
        recover(store, context)
    return Gate(store), context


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
    """One line for each pending task, and one that says how to decide."""
    lines: list[tuple[str, object]] = []
    for one in status.get("pending_tasks", ()):
        lines += [("pending", offer_text(home, one)), *(query_facts(one["query"], "  ") if "query" in one else ())]
    return [*lines, ("", "decide with `bflnode task approve ID` or `bflnode task reject ID`")] if lines else []


def offer_text(home: "Home", offer: "chain_types.PendingTask") -> str:
    """A task's requester, dataset, privacy cost and pay in one line."""
    from bflnode.node.config.account_names import Names, with_names
    from bflnode.node.formatting import tokens_text
    from bflnode.node.privacy.guarantee import cost_text

    requester = with_names(short(offer["requester"]), Names(home.names_file).accounts())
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
    from bflnode.node.privacy.budget import balance
    from bflnode.node.privacy.setup import genesis_context
    from bflnode.node.privacy.store import DatasetStore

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


@contextmanager
def _with_named_consents(gate: "Gate", task: "TaskView", given: tuple[str, ...]) -> Iterator[None]:
    """Refuse consents that the task does not need, and keep the given ones in the command that a refusal advises."""
    from bflnode.node.privacy.consent import approve_command, needed_consents, with_consents
    from bflnode.node.privacy.policy import PolicyError

    needed = needed_consents(gate.store, task) if given else []
    if unknown := [one for one in given if one not in needed]:
        remedy = f"it needs {', '.join(needed)}" if needed else "omit --allow"
        raise PolicyError(f"it needs no consent named {unknown[0]!r}: {remedy}")
    try:
        yield
    except PolicyError as error:
        override = f"{approve_command(task)} --allow-differencing"
        raise PolicyError(str(error).replace(override, with_consents(override, given))) from error


def _absence_warnings(gate: "Gate", context: "Context", task: "TaskView", name: str) -> list[str]:
    """An override also decides for the sites that are left out, so it names them."""
    from bflnode.node.privacy.cohort_rules import absent_sites
    from bflnode.node.privacy.cohorts import names_text
    from bflnode.node.privacy.exact import other_analyses

    others = list(other_analyses(gate.store, context, task, gate.store.policy(name).budget))
    if not (absent := absent_sites(gate.store, task, others)):
        return []
    return [
        f"sites of earlier analyses have not registered so far: {names_text(gate.store.home, absent)}. If one stays "
        "out, your override lets members compute its totals by subtraction, without its consent"
    ]


def _awaited_sites(gate: "Gate", context: "Context", task: "TaskView", name: str) -> str:
    """The next step if an analysis can start without sites of earlier ones, which the node does not allow."""
    from bflnode.node.privacy.cohort_rules import absent_sites, abstain_command
    from bflnode.node.privacy.cohorts import names_text, released_cohort
    from bflnode.node.privacy.exact import other_analyses

    if not (task.profile.counts_in_pins and task.takes_abstentions):
        return ""
    others = list(other_analyses(gate.store, context, task, gate.store.policy(name).budget))
    earlier = {account for other in others for account in released_cohort(gate.store, other)}
    absent = absent_sites(gate.store, task, others)
    if not absent or task.specification.clients_min >= len(earlier) - len(task.abstained):
        return ""
    return (
        f"the node registers, but sends nothing until each site of earlier analyses has registered too, or has "
        f"consented to stay out with `{abstain_command(task)}`. Missing so far: {names_text(gate.store.home, absent)}"
    )


def _abstain(home: "Home", task: "TaskView") -> None:
    """Send the consent to being left out, unless the chain has it already."""
    from bflnode.consensus.chain.transaction import TaskAbstain
    from bflnode.node.commands.console.sending import require_running, send

    if not task.profile.counts_in_pins:
        name = printable(task.specification.name)
        raise CommandError(f"task {name} is not an exact analysis: omit --allow-differencing")
    if not task.takes_abstentions:
        raise CommandError(
            "this consent needs edition 5: see `bflnode chain upgrade status`, or omit --allow-differencing and tell "
            "the other sites that they may override their refusal"
        )
    if home.load_account() not in task.abstained:
        with reading(home) as reader:
            require_running(reader, home)
            send(reader, home, TaskAbstain(task.id), reader.account(), wait=True)


def _abstention_advice(gate: "Gate", context: "Context", task: "TaskView") -> str:
    from bflnode.node.privacy.cohort_rules import abstain_command
    from bflnode.node.privacy.cohorts import released_cohort

    if not task.profile.counts_in_pins or not task.takes_abstentions:
        return ""
    if gate.store.home.load_account() in task.abstained:
        return ABSTAINED
    earlier = (one for one in context.tasks if one.profile.counts_in_pins)
    if not any(released_cohort(gate.store, one) for one in earlier if one.id != task.id):
        return ""
    return (
        "The sites of your earlier analyses will refuse to run it without yours, because subtracting the results can "
        f"give this site's totals. To let them, run `{abstain_command(task)}`."
    )


def _open_task(reader: "Reader", context: "Context", reference: str) -> "TaskView":
    """The task to decide on. Another member could reuse a name, so a name must be unique among open tasks."""
    if not reference.strip():
        raise click.UsageError("name the task by its number, name or id.")
    task = context.task(reader.task(reference=reference)["id"])
    if task is None:
        raise CommandError("the task has only just been published: try again")
    namesakes = [short(one.key) for one in context.tasks if one.is_open and one.specification.name == reference]
    if len(namesakes) > 1 and task.specification.name == reference:
        raise CommandError(f"several open tasks have that name: give one of the ids {', '.join(namesakes)}")
    if not task.is_open:
        raise CommandError(f"task {printable(task.specification.name)} is over: `bflnode task pending` lists open ones")
    return task


def next_step(found: "learning_types.Task", task: "TaskView", *, has_account: bool) -> str:
    """When a running node takes part after an approval, and what may still prevent that."""
    if not has_account:
        return "the node cannot register until its account is open: see `bflnode health`"
    if found["status"] == "proposed":
        return "the node registers once the validators have accepted the task"
    if found["status"] == "running" and not task.takes_part:
        unless = "so the node takes part only if that round has to be repeated"
        if found["round"] >= found["rounds"] or found["is_cancelled"]:
            return f"the task's last round has begun without this node, {unless}"
        if task.profile.pins_cohort and not found.get("cohort"):
            return f"the first round, which pins the cohort, has begun without this node, {unless}"
    return NEXT_ROUND


def _require_room(context: "Context", task: "TaskView") -> None:
    """Refuse an approval after which the node would not register."""
    from bflnode.consensus.chain.task import MISSES_BEFORE_LEAVING
    from bflnode.node.privacy.policy import PolicyError

    if task.takes_part:
        return
    if task.refusal:
        raise PolicyError(task.refusal)
    if not context.is_client:
        raise PolicyError("this node does not train: set training.enabled to true and restart it")
    if task.participant is not None and task.participant.misses < MISSES_BEFORE_LEAVING:
        raise PolicyError(f"this node has left it: return with `bflnode task register {short(task.key)}`")
    if task.clients >= task.specification.clients_max:  # a running node of 0.3.0 reports no refusal
        raise PolicyError(f"all its {task.clients} participant slots are taken: try again if a participant leaves")
