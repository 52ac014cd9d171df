"""The `reward` commands: show, explain and audit payouts."""

import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import click
from click.core import ParameterSource

from bflnode.node.api.bars import bars_text
from bflnode.node.api.private_findings import private_finding_texts
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import Labels, chosen_task, labels_of, task_labels
from bflnode.node.cli.console.options import (
    CommandError,
    examples,
    full_option,
    reading,
    reading_options,
    require_valid,
    task_option,
)
from bflnode.node.cli.console.output import emit, facts, grid_lines, paragraph, progress_bar, table, terminal_width
from bflnode.node.cli.console.spellings import round_selector
from bflnode.node.cli.console.staleness import warn_if_stale
from bflnode.node.support.formatting import natural_order, short, task_title

from .round_text import task_command

if TYPE_CHECKING:
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.api.statement import Statement
    from bflnode.node.config.home import Home

_INCOME: dict[Literal["round_pay", "contribution_pay", "aggregation_fees", "evaluation_fee", "total"], str] = {
    "round_pay": "round pay",
    "contribution_pay": "Shapley pay",
    "aggregation_fees": "as aggregator",
    "evaluation_fee": "as computing centre",
    "total": "total pay",
}
"""The amounts of a statement's row, with their headings."""

_NOT_EVALUATED = "Shapley values follow when the task ends. For an earlier one, give --task: `bflnode task` lists them."


@click.group(
    epilog=examples(
        "bflnode reward --task 1",
        "bflnode reward show --round 3",
        "bflnode reward explain --round 3 --client south",
        "bflnode reward income",
        "bflnode reward audit",
    )
)
def reward() -> None:
    """Show, explain and audit payouts."""


@reward.command("show", epilog=examples("bflnode reward show", "bflnode reward show --round 3 --json"))
@round_selector("latest")
@reading_options
@task_option
def reward_show(number: str, home: "Home", as_json: bool, task: str) -> None:
    """Show each client's payout for a learning round, or for the whole task.

    Without a round, prints the task's statement. --json then has the latest round, and the statement under `statement`.
    """
    sources = map(click.get_current_context().get_parameter_source, ("number", "round_option"))
    has_round = ParameterSource.COMMANDLINE in sources
    with reading(home) as reader:
        task, title = chosen_task(reader, task)
        label = labels_of(reader)
        if not has_round and not as_json:
            _render_statement(reader.statement(task), label)
            return
        answer = reader.rewards(number=number, task=task)
        whole = {} if has_round else {"statement": reader.statement(task)}
    emit({**answer, **whole}, as_json, lambda _: _render_rewards(answer, label, title))


@reward.command("statement", epilog=examples("bflnode reward statement", "bflnode reward statement --task 1 --json"))
@reading_options
@task_option
def reward_statement(home: "Home", as_json: bool, task: str) -> None:
    """Show each site's total pay for a task.

    Lists samples, included and lost rounds, contribution (approximate Shapley value) and pay. With fees and refund,
    they add up to the task's deposit. `bflnode tx list --totals` reconciles an account's pay with its balance.
    """
    with reading(home) as reader:
        answer = reader.statement(chosen_task(reader, task)[0])
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_statement, label=label))


def _render_statement(answer: "Statement", label: Labels) -> None:
    from bflnode.node.api.statement import legend_text, statement_table

    found = statement_table(answer, label)
    if not grid_lines(found.headings, found.rows, terminal_width(sys.stdout)):
        found = statement_table(answer, label, is_brief=True)
    facts(
        [
            ("task", f"{task_title(answer['number'], answer['name'])}, id {short(answer['task'])}"),
            ("status", f"{answer['status']}, {answer['rounds']} round{'s' * (answer['rounds'] != 1)} settled"),
        ]
    )
    table(found.headings, found.rows, empty="no site has registered")
    for note in found.notes:
        paragraph(note)
    if bars := answer.get("barred"):
        paragraph(f"Barred from this task: {bars_text(bars, label)}")
    if answer["pay"] == "shapley":
        _print_evaluation(answer, label)
    if answer["rounds"]:
        paragraph(f"Pay is in tokens. {legend_text(answer)}")
        task = f"--task {answer['number']}"
        advice = f"One round: `bflnode reward show latest {task}`. One site: `bflnode reward explain {task}`."
        scores = " Scores: `bflnode reputation`." * (answer["pay"] == "shapley")
        paragraph(with_home(f"{advice} All tasks: `bflnode reward income`.{scores}"))


def _print_evaluation(answer: "Statement", label: Labels) -> None:
    """Print the inputs of pay by reputation and contribution: the scores, and the validation loss by round."""
    from bflnode.node.dashboard.contribution import format_nats

    names: dict[float, list[str]] = {}
    for site in answer["sites"]:
        if (score := site.get("reputation")) is not None:
            names.setdefault(score, []).append(label(site["account"]))
    scores = [f"{score:g} for {', '.join(sorted(names[score], key=natural_order))}" for score in sorted(names)[::-1]]
    if [len(sites) for sites in names.values()] == [len(answer["sites"])]:
        scores = [f"{next(iter(names)):g} for every row"]
    if scores:
        paragraph(f"Reputation in this task: {'; '.join(scores)}.")
    if losses := answer.get("losses"):
        curve = ", ".join(f"{format_nats(one['after'])} (round {one['round']})" for one in losses)
        centre, start = label(answer["centre"]), format_nats(losses[0]["before"])
        subject = "Validation loss of the clipped updates, not of the task's model"
        paragraph(f"{subject} (computing centre {centre}): {start} at first, then {curve}.")
    elif answer["reserved"]:
        paragraph(with_home(_NOT_EVALUATED))


@reward.command("income", epilog=examples("bflnode reward income", "bflnode reward income --json"))
@reading_options
def reward_income(home: "Home", as_json: bool) -> None:
    """Show each member's pay from all tasks.

    Adds up the tasks' statements: round pay, Shapley pay, and the fees for aggregating and for evaluating
    contributions. Transfers, deposits and refunds are not pay; `bflnode tx list --totals` has them.
    """
    with reading(home) as reader:
        tasks = reader.tasks()
        warn_if_stale(reader, as_json)
        members: dict[str, dict[str, int]] = {}
        for site in (site for task in tasks for site in reader.statement(task["id"])["sites"]):
            sums = members.setdefault(site["account"], dict.fromkeys(_INCOME, 0))
            for part in _INCOME:
                sums[part] += site[part]
        label = labels_of(reader)
    accounts = sorted(members, key=lambda account: natural_order(label(account)))
    answer = {"tasks": len(tasks), "members": [{"account": account, **members[account]} for account in accounts]}
    emit(answer, as_json, partial(_render_income, label=label))


def _render_income(answer: "dict[str, Any]", label: Labels) -> None:
    from bflnode.node.support.formatting import plain_tokens

    paragraph(f"Pay in tokens from {answer['tasks']} task{'s' * (answer['tasks'] != 1)}")
    table(
        ["member", *_INCOME.values()],
        [(label(one["account"]), *(plain_tokens(one[part]) for part in _INCOME)) for one in answer["members"]],
        empty="no member has taken part in a task",
    )
    paragraph(with_home("`bflnode reward statement --task NUMBER` shows one task."))


def _render_rewards(answer: "learning_types.Rewards", label: Labels, task: str) -> None:
    from bflnode.node.support.formatting import tokens_text

    pays_by_shapley = answer["pay"] == "shapley"
    aggregator = f"{label(answer['aggregator'])} received {tokens_text(answer['aggregator_income'])}"
    lines: list[tuple[str, object]] = [
        ("task", task),
        ("learning round", f"{answer['number']}, {answer['status']} in block {answer['height']}"),
        ("reward", tokens_text(answer["reward"])),
        ("aggregator", aggregator if answer["aggregator"] else None),
    ]
    if pays_by_shapley:
        lines.append(("reserved", f"{tokens_text(answer['reserved'])} for the task's contribution pool"))
    facts(lines)
    if pays_by_shapley:
        _render_contributions(answer["clients"], answer["other_clients"], label)
    else:
        _render_clusters(answer, label)
    if any(client["exclusion"] == "no_commit" for client in answer["clients"]):
        from bflnode.consensus.chain.task import Exclusion
        from bflnode.node.queries.rewards import REASONS

        paragraph(f"no commit: {REASONS[Exclusion.NO_COMMIT]}")


def _render_clusters(answer: "learning_types.Rewards", label: Labels) -> None:
    from bflnode.node.support.formatting import plain_tokens

    table(
        ["client", "cluster", "gross", "fee", "net", "balance after", "excluded"],
        [
            (
                label(client["account"]),
                client["cluster"],
                plain_tokens(client["gross"]),
                plain_tokens(client["fee"]),
                plain_tokens(client["net"]),
                plain_tokens(client["balance_after"]),
                _left_out(client),
            )
            for client in answer["clients"]
        ],
    )


def _render_contributions(
    clients: "list[learning_types.ClientReward]", others: "list[learning_types.ContributionPayout]", label: Labels
) -> None:
    """Clients that are paid by reputation in each round, and by worth once for the whole task."""
    from bflnode.node.support.formatting import plain_tokens

    table(
        ["client", "reputation", "round payout", "contribution (nats)", "Shapley pay", "excluded"],
        [
            (
                label(client["account"]),
                None if client["standing"] is None else f"{client['standing']:.3f}",
                plain_tokens(client["net"]),
                _nats(client["worth"]),
                "pending" if client["worth_income"] is None else plain_tokens(client["worth_income"]),
                _left_out(client),
            )
            for client in clients
        ],
    )
    if others:
        table(
            ["client of other rounds", "contribution (nats)", "Shapley pay"],
            [(label(one["account"]), _nats(one["worth"]), plain_tokens(one["worth_income"])) for one in others],
        )
    paragraph("Contribution and Shapley pay are for the whole task.")


def _nats(micronats: int | None) -> str | None:
    return None if micronats is None else f"{micronats / 10**6:.4f}"


def _left_out(client: "learning_types.ClientReward") -> str:
    if client["exclusion"] == "none" and client["is_unchanged"]:
        return "from pay: unchanged model"
    return "-" if client["exclusion"] == "none" else str(client["exclusion"]).replace("_", " ")


@reward.command(
    "explain",
    epilog=examples(
        "bflnode reward explain", "bflnode reward explain --round 3 --client south", "bflnode reward explain --json"
    ),
)
@round_selector("latest")
@click.option(
    "--client",
    default="",
    metavar="ACCOUNT",
    help="Name, account id or id prefix of the client. Default: this node's account.",
)
@reading_options
@task_option
@full_option
def reward_explain(number: str, client: str, home: "Home", as_json: bool, task: str, is_full: bool = False) -> None:
    """Explain how a client's payout was calculated.

    Shows the client's share and fee, or the reason for exclusion; --full adds the formula and the supporting
    transactions. For a task that pays by contribution (approximate Shapley value), also lists the client's contribution
    by round.
    """
    with reading(home) as reader:
        task, title = chosen_task(reader, task)
        answer = reader.reward(number=number, client=client, task=task)
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_explanation, label=label, task=title, is_full=is_full))


def _render_explanation(answer: "learning_types.Reward", label: Labels, task: str, *, is_full: bool) -> None:
    from bflnode.node.dashboard.contribution import HEADERS, LEGEND, LOSS_LEGEND, contribution_rows
    from bflnode.node.support.formatting import tokens_text

    lines: list[tuple[str, object]] = [
        ("task", task),
        ("learning round", f"{answer['number']}, {answer['status']}"),
        ("client", label.with_id(answer["client"])),
    ]
    if answer["net"] is not None:
        lines += [
            ("gross", tokens_text(answer["gross"])),
            ("fee", tokens_text(answer["fee"])),
            ("net", tokens_text(answer["net"])),
            ("as aggregator", tokens_text(answer["aggregator_income"])),
            ("balance before", tokens_text(answer["balance_before"])),
            ("balance after", tokens_text(answer["balance_after"])),
        ]
    worth = answer["worth"]
    if worth is not None and worth["amount"] is not None:
        lines.append(("contribution payout", tokens_text(worth["amount"])))
    facts(lines)
    click.echo()
    for sentence in (*answer["explanation"], *private_finding_texts(answer)):
        paragraph(label.in_text(sentence))
    if worth is not None and worth.get("included") and worth["rounds"]:
        click.echo()
        table(HEADERS, contribution_rows(worth["rounds"]))
        paragraph(LEGEND)
    elif worth is not None and worth["stage"] != "done":
        paragraph(with_home(_NOT_EVALUATED))
    places = answer.get("transactions")
    if places is None:
        return
    formula = [*answer.get("derivation", ()), *answer.get("contribution_derivation", ())]
    statement = f"Everybody's pay: {task_command('reward statement', answer['task'])}."
    if not is_full:
        paragraph(f"--full adds {'the formula and ' * bool(formula)}the supporting transactions. {statement}")
        return
    for sentence in formula:
        paragraph(sentence)
    if answer.get("contribution_derivation"):
        paragraph(LOSS_LEGEND)
    named = (("commit", places["commit"]), ("reveal", places["reveal"]), ("aggregate", places["aggregate"]))
    rows = [(name, place["height"], short(place["id"])) for name, place in named if place is not None]
    rows += [(f"attest: {vote['verdict']}", vote["height"], short(vote["id"])) for vote in places["attestations"]]
    click.echo()
    table(["evidence", "block", "transaction id"], rows)
    paragraph(statement)


@reward.command("audit", epilog=examples("bflnode reward audit", "bflnode reward audit --json"))
@reading_options
def reward_audit(home: "Home", as_json: bool) -> None:
    """Recompute and check every payout.

    Replays all blocks from the genesis and compares each round payout, contribution payout and refund with the stored
    amount. Reports the first mismatch and exits with code 4.

    A running node performs the audit itself. A stopped node's state is read even if the node refuses to start with it.
    If the local chain starts from a snapshot, earlier payouts are checked only against the payout formula.
    """
    with reading(home, is_state_checked=False) as reader, progress_bar("payouts") as progress:
        answer = reader.audit(progress)
        labels = task_labels(reader) if answer["is_valid"] and not as_json else {}
    emit(answer, as_json, lambda _: _render_audit(answer, labels))
    require_valid(answer)
    if unchecked := answer["unchecked"]:
        raise CommandError(
            f"the audit is incomplete: no peer has sent the records of {len(unchecked)} archived "
            f"task{'s' * (len(unchecked) != 1)} yet. Keep the node running with a peer that has them and audit again, "
            "or audit on such a node"
        )


def _render_audit(answer: "chain_types.Audit", labels: dict[str, str]) -> None:
    from bflnode.node.support.formatting import plain_tokens

    blocks = f"{answer['verified'] - answer['base']} of {answer['tip'] - answer['base']} blocks"
    facts(
        [
            ("chain", answer["chain_id"]),
            ("checked", f"{answer['payouts']} payout{'s' * (answer['payouts'] != 1)} in {blocks}"),
        ]
    )
    if answer["base"]:
        paragraph(f"payouts before the snapshot at height {answer['base']} were checked only against the formula")
    if not answer["is_valid"]:
        return
    tasks = [(labels.get(one["task"], one["name"]), one) for one in answer["tasks"]]
    table(
        ["task", "rounds", "funded", "refunded", "escrow"],
        [
            (label, one["rounds"], *map(plain_tokens, (one["funded"], one["refunded"], one["held"])))
            for label, one in tasks
        ],
        empty="no payouts yet",
    )
    if tasks:
        table(
            ["paid by task", "clients", "aggregators", "contribution", "centre"],
            [
                (label, *map(plain_tokens, (one["clients"], one["aggregators"], one["worth"], one["centre"])))
                for label, one in tasks
            ],
        )
    unchecked = answer["unchecked"]
    for task in unchecked:
        paragraph(f"task {short(task)}: not checked, because its archived records are missing")
    click.echo("the payouts of the other tasks are correct" if unchecked else "all payouts are correct")
