"""The verbs about reputation: what a requester's tasks have shown of accounts."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from .options import examples, reading, reading_options
from .output import emit, facts, short, table

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home

Function = TypeVar("Function", bound=Callable[..., Any])

SHOWN = {
    "good": "good: it helped in at least half of the results",
    "bad": "bad: it broke more commitments than it kept",
    "nothing": "nothing: it helped too seldom, or was worth nothing",
    None: "it took no part",
}
"""What a task has shown of an account."""


def requester_option(function: Function) -> Function:
    """`--requester`, by id."""
    return click.option(
        "--requester",
        default="",
        metavar="ACCOUNT",
        help="Whose book; first digits do; default: who ordered the task that runs, or the latest.",
    )(function)


@click.group(epilog=examples("bflnode reputation show", "bflnode reputation history 3fa9"))
def reputation() -> None:
    """See what a requester's tasks have shown of accounts.

    Each requester has a book of its own: it decides who may take part in its tasks, and who gets which part of the pay
    for reputation. Anybody can read it.
    """


@reputation.command("show", epilog=examples("bflnode reputation show", "bflnode reputation show 3fa9 --json"))
@click.argument("account", default="")
@reading_options
@requester_option
def reputation_show(account: str, home: "Home", as_json: bool, requester: str) -> None:
    """Show a requester's book: the standing of all accounts, or of one."""
    with reading(home) as reader:
        answer = reader.reputation(account=account, requester=requester)
    emit(answer, as_json, _render_book)


def _render_book(answer: "learning_types.Reputation") -> None:
    facts([("requester", answer["requester"]), ("ended tasks", answer["ended_tasks"])])
    table(
        ["account", "standing", "good tasks", "bad tasks", "advance", "barred"],
        [
            (
                short(entry["account"]) + " (own)" * entry["is_own"],
                f"{entry['standing']:.3f}",
                entry["good"],
                entry["bad"],
                f"{entry['advance']:.3f}",
                entry["is_barred"],
            )
            for entry in answer["accounts"]
        ],
        empty="its tasks have shown nothing of anybody yet",
    )
    click.echo(
        f"Who isn't in the book has {answer['new']:.3f}. A bad task costs {answer['bad_cost']} points. "
        f"Who has less than {answer['bar']:g} without the advance is barred."
    )


@reputation.command("history", epilog=examples("bflnode reputation history", "bflnode reputation history 3fa9"))
@click.argument("account", default="")
@reading_options
@requester_option
def reputation_history(account: str, home: "Home", as_json: bool, requester: str) -> None:
    """Show which of a requester's tasks made an account's standing, by default this node's."""
    with reading(home) as reader:
        answer = reader.reputation_history(account=account, requester=requester)
    emit(answer, as_json, _render_history)


def _render_history(answer: "learning_types.ReputationHistory") -> None:
    facts(
        [
            ("requester", answer["requester"]),
            ("account", answer["account"]),
            ("standing", f"{answer['standing']:.3f}{', barred' * answer['is_barred']}"),
        ]
    )
    table(
        ["task", "task id", "has shown", "good", "bad", "advance", "standing then"],
        [
            (
                step["name"],
                short(step["task"]),
                SHOWN[step["shown"]],
                step["good"],
                step["bad"],
                f"{step['advance']:.3f}",
                f"{step['standing']:.3f}",
            )
            for step in answer["tasks"]
        ],
        empty=f"no task of this requester has ended: everybody has the {answer['new']:.3f} of who is new",
    )
