"""The verbs about reputation: what a requester's tasks have shown of accounts."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import click

from bflnode.node.api.bars import BAR_EFFECT, bar_reason, bars_text
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import Labels, labels_of
from bflnode.node.cli.console.options import examples, reading, reading_options
from bflnode.node.cli.console.output import emit, facts, paragraph, table
from bflnode.node.support.formatting import listed, natural_order, title_of_task_in

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home

Function = TypeVar("Function", bound=Callable[..., Any])

SHOWN = {
    "good": "good: contributed to at least half of the results",
    "bad": "bad: broke more commitments than it kept, counting oversized updates",
    "nothing": "neutral",
    None: "did not take part",
}
"""What a task has shown of an account."""


def requester_option(function: Function) -> Function:
    """`--requester`, by id."""
    return click.option(
        "--requester",
        default="",
        metavar="ACCOUNT",
        help="Name, account id or id prefix of the requester whose reputation table to use; default: the "
        "requester of the running or latest task.",
    )(function)


@click.group(epilog=examples("bflnode reputation show", "bflnode reputation history south"))
def reputation() -> None:
    """Show the reputation scores of accounts.

    Each requester has a separate, public reputation table, built from the outcomes of its tasks. The table decides
    which accounts may take part in those tasks, and their shares of the reputation reward.
    """


@reputation.command("show", epilog=examples("bflnode reputation show", "bflnode reputation show south --json"))
@click.argument("account", default="")
@reading_options
@requester_option
def reputation_show(account: str, home: "Home", as_json: bool, requester: str) -> None:
    """Show a requester's reputation table, or one account's score."""
    with reading(home) as reader:
        answer = reader.reputation(account=account, requester=requester)
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_book, label=label))


def _render_book(answer: "learning_types.Reputation", label: Labels) -> None:
    facts([("requester", label.with_id(answer["requester"])), ("ended tasks", answer["ended_tasks"])])
    accounts = sorted(answer["accounts"], key=lambda entry: natural_order(label(entry["account"])))
    table(
        ["account", "score", "good tasks", "bad tasks", "newcomer credit", "barred now"],
        [
            (
                label(entry["account"]) + " (own)" * entry["is_own"],
                f"{entry['standing']:.3f}",
                entry["good"],
                entry["bad"],
                f"{entry['advance']:.3f}",
                entry["is_barred"],
            )
            for entry in accounts
        ],
        empty="this requester's tasks have not rated any account yet",
    )
    paragraph(
        f"Score = good tasks - {answer['bad_cost']} x bad tasks + newcomer credit (Z = T + W in Wang et al.). The "
        f"credit starts at {answer['new']:g}, the score of unlisted accounts, and halves with each task. An account "
        f"whose score without the credit is below {answer['bar']:g} is barred."
    )
    if (cap := answer["max_good"]) and any(entry["good"] >= cap for entry in accounts):
        paragraph(
            f"At most {cap} good tasks count. After that, each good task only halves the credit, so the score falls "
            f"towards {cap} for an account without bad tasks."
        )
    for entry in accounts:
        if numbers := entry["barred_from"]:
            paragraph(f"{label(entry['account'])} was barred from task{'s' * (len(numbers) > 1)} {listed(numbers)}.")
    if bars := [bar for entry in accounts if (bar := entry["bar"])]:
        paragraph(f"Barred now: {bars_text(bars, label)}")
    elif any(entry["barred_from"] for entry in accounts):
        paragraph(BAR_EFFECT)
    paragraph(with_home("`bflnode reputation history ACCOUNT` shows the score that each task used."))


@reputation.command("history", epilog=examples("bflnode reputation history", "bflnode reputation history south"))
@click.argument("account", default="")
@reading_options
@requester_option
def reputation_history(account: str, home: "Home", as_json: bool, requester: str) -> None:
    """Show how a requester's tasks changed an account's score.

    ACCOUNT defaults to this node's account.
    """
    with reading(home) as reader:
        answer = reader.reputation_history(account=account, requester=requester)
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_history, label=label))


def _outcome_text(step: "learning_types.Step") -> str:
    if bar := step["bar"]:
        return f"barred: {bar_reason(bar)}"
    return ": ".join(filter(None, (SHOWN[step["shown"]], step.get("reason"))))


def _render_history(answer: "learning_types.ReputationHistory", label: Labels) -> None:
    facts(
        [
            ("requester", label.with_id(answer["requester"])),
            ("account", label.with_id(answer["account"])),
            ("score", f"{answer['standing']:.3f}{', barred' * answer['is_barred']}"),
        ]
    )
    table(
        ["task", "score used", "outcome", "good", "bad", "newcomer credit", "score after"],
        [
            (
                title_of_task_in(step),
                f"{step['standing_before']:.3f}",
                _outcome_text(step),
                step["good"],
                step["bad"],
                f"{step['advance']:.3f}",
                f"{step['standing']:.3f}",
            )
            for step in answer["tasks"]
        ],
        empty=f"no task of this requester has ended: every account has the initial score of {answer['new']:.3f}",
    )
    if present := answer["bar"]:
        paragraph(f"Barred now: {bar_reason(present)}.")
    if present or any(step["bar"] for step in answer["tasks"]):
        paragraph(BAR_EFFECT)
    if any(step["standing"] < step["standing_before"] and step["shown"] == "good" for step in answer["tasks"]):
        paragraph("Good tasks count only up to a limit. Beyond it the score falls, as the newcomer credit halves.")
    paragraph(with_home("`bflnode reward income` shows each member's pay from all tasks."))
