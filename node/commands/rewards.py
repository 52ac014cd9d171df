"""The verbs about rewards: who got what in a learning round, and why."""

from typing import TYPE_CHECKING

import click

from .options import examples, reading, reading_options, require_valid, task_option
from .output import emit, facts, progress_bar, short, table

if TYPE_CHECKING:
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.config.home import Home


@click.group(
    epilog=examples(
        "bflnode reward show --round 3", "bflnode reward explain --round 3 --client 3fa9", "bflnode reward audit"
    )
)
def reward() -> None:
    """See who was paid what, and why, and check it."""


@reward.command("show", epilog=examples("bflnode reward show", "bflnode reward show --round 3 --json"))
@click.option("--round", "number", default="latest", show_default=True, metavar="N", help="Which learning round.")
@reading_options
@task_option
def reward_show(number: str, home: "Home", as_json: bool, task: str) -> None:
    """Show what each client got in a learning round."""
    with reading(home) as reader:
        answer = reader.rewards(number=number, task=task)
    emit(answer, as_json, _render_rewards)


def _render_rewards(answer: "learning_types.Rewards") -> None:
    from bflnode.node.formatting import plain_tokens, tokens_text

    is_by_worth = answer.get("pay") == "shapley"
    aggregator = f"{short(answer['aggregator'])} got {tokens_text(answer['aggregator_income'])}"
    lines: list[tuple[str, object]] = [
        ("learning round", f"{answer['number']}, {answer['status']} in block {answer['height']}"),
        ("reward", tokens_text(answer["reward"])),
        ("aggregator", aggregator if answer["aggregator"] else None),
    ]
    if is_by_worth:
        lines.append(("reserved", f"{tokens_text(answer['reserved'])} for what models are worth in the whole task"))
    facts(lines)
    if is_by_worth:
        _render_worth(answer["clients"])
        return
    table(
        ["client", "cluster", "gross", "fee", "net", "as aggregator", "balance before", "after", "left out"],
        [
            (
                short(client["account"]),
                client["cluster"],
                plain_tokens(client["gross"]),
                plain_tokens(client["fee"]),
                plain_tokens(client["net"]),
                plain_tokens(client["aggregator_income"]),
                plain_tokens(client["balance_before"]),
                plain_tokens(client["balance_after"]),
                _left_out(client),
            )
            for client in answer["clients"]
        ],
    )


def _render_worth(clients: "list[learning_types.ClientReward]") -> None:
    """Clients that are paid by reputation in each round, and by worth once for the whole task."""
    from bflnode.node.formatting import plain_tokens

    table(
        ["client", "standing", "for reputation", "as aggregator", "worth in nats", "for worth, whole task", "left out"],
        [
            (
                short(client["account"]),
                None if client["standing"] is None else f"{client['standing']:.3f}",
                plain_tokens(client["net"]),
                plain_tokens(client["aggregator_income"]),
                None if client["worth"] is None else f"{client['worth'] / 10**6:.4f}",
                "not yet" if client["worth_income"] is None else plain_tokens(client["worth_income"]),
                _left_out(client),
            )
            for client in clients
        ],
    )


def _left_out(client: "learning_types.ClientReward") -> str:
    return "-" if client["exclusion"] == "none" else str(client["exclusion"]).replace("_", " ")


@reward.command(
    "explain", epilog=examples("bflnode reward explain", "bflnode reward explain --round 3 --client 3fa9", "… --json")
)
@click.option("--round", "number", default="latest", show_default=True, metavar="N", help="Which learning round.")
@click.option("--client", default="", metavar="ACCOUNT", help="Whose reward; first digits do; default: this node's.")
@reading_options
@task_option
def reward_explain(number: str, client: str, home: "Home", as_json: bool, task: str) -> None:
    """Explain a client's reward step by step, with the transactions that show it; or why it got nothing."""
    with reading(home) as reader:
        answer = reader.reward(number=number, client=client, task=task)
    emit(answer, as_json, _render_explanation)


def _render_explanation(answer: "learning_types.Reward") -> None:
    from bflnode.node.formatting import tokens_text

    lines: list[tuple[str, object]] = [
        ("learning round", f"{answer['number']}, {answer['status']}"),
        ("client", answer["client"]),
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
    worth = answer.get("worth")
    if worth is not None and worth["amount"] is not None:
        lines.append(("for worth, whole task", tokens_text(worth["amount"])))
    facts(lines)
    click.echo()
    for sentence in answer["explanation"]:
        click.echo(sentence)
    places = answer.get("transactions")
    if places is None:
        return
    named = (("commit", places["commit"]), ("reveal", places["reveal"]), ("aggregate", places["aggregate"]))
    rows = [(name, place["height"], place["id"]) for name, place in named if place is not None]
    rows += [(f"attest: {vote['verdict']}", vote["height"], vote["id"]) for vote in places["attestations"]]
    click.echo()
    table(["shown by", "block", "transaction id"], rows)


@reward.command("audit", epilog=examples("bflnode reward audit", "bflnode reward audit --json"))
@reading_options
def reward_audit(home: "Home", as_json: bool) -> None:
    """Compute every payout of the chain again; exit code 4 names the first that is wrong.

    All blocks are executed again from the genesis. What each learning round and each valued task has paid, and what was
    refunded, is compared with what the node has stored, number by number. A running node does it itself. The state of a
    stopped one is read even if the node refuses to start with it. Of payouts before a snapshot from which the chain
    starts here the formula alone is checked.
    """
    with reading(home, is_state_checked=False) as reader, progress_bar("payouts") as progress:
        answer = reader.audit(progress)
    emit(answer, as_json, _render_audit)
    require_valid(answer)


def _render_audit(answer: "chain_types.Audit") -> None:
    from bflnode.node.formatting import plain_tokens

    blocks = f"{answer['verified'] - answer['base']} of {answer['tip'] - answer['base']} blocks"
    facts(
        [
            ("chain", answer["chain_id"]),
            ("checked", f"{answer['payouts']} payout{'s' * (answer['payouts'] != 1)} in {blocks}"),
        ]
    )
    if answer["base"]:
        click.echo(f"older payouts by their formula alone: the chain starts from a snapshot at height {answer['base']}")
    if not answer["is_valid"]:
        return
    table(
        ["task", "rounds", "funded", "clients", "aggregators", "worth", "centre", "refunded", "held"],
        [
            (
                task["name"],
                task["rounds"],
                plain_tokens(task["funded"]),
                plain_tokens(task["clients"]),
                plain_tokens(task["aggregators"]),
                plain_tokens(task["worth"]),
                plain_tokens(task["centre"]),
                plain_tokens(task["refunded"]),
                plain_tokens(task["held"]),
            )
            for task in answer["tasks"]
        ],
        empty="no task was paid yet",
    )
    click.echo("every payout is right")
