"""The command line's side of `actions.sending`: options, exit codes and output."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.actions.waiting import WAIT_S
from bflnode.node.support.formatting import moment, short

from .advice import with_home
from .options import Function, command_errors, home_option, json_option
from .output import emit, notify, paragraph

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import Body, Transaction
    from bflnode.node.api import chain_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


def sending_options(function: Function) -> Function:
    """What every verb has that sends a transaction."""
    wait = click.option(
        "--wait/--no-wait", default=True, show_default=True, help="Wait until a block includes the transaction."
    )
    return wait(home_option(json_option(function)))


def new_option(function: Function) -> Function:
    """`--new`, for the commands that resume an unconfirmed request."""
    text = "Send a new request even if an equal one was interrupted or timed out. Use it for recurring payments."
    return click.option("--new", "is_new", is_flag=True, help=text)(function)


@command_errors()
def require_running(reader: "Reader", home: "Home") -> None:
    """Only a running node can send; raises `CommandError`."""
    from bflnode.node.actions import sending

    sending.require_running(reader, home)


@command_errors()
def send(
    reader: "Reader", home: "Home", body: "Body", own: "chain_types.Account", *, wait: bool, is_new: bool = False
) -> "chain_types.Sent":
    """Sign and send a body as the account `own`; raises `CommandError`, or `RpcError` if the node refuses it."""
    from bflnode.node.actions import sending

    return sending.send(reader, home, body, account=own, wait_s=wait_seconds(wait), notify=notify, is_new=is_new)


@command_errors()
def hand_in(reader: "Reader", transaction: "Transaction", *, wait: bool) -> "chain_types.Sent":
    """Send a signed transaction; raises as `send`."""
    from bflnode.node.actions import sending

    return sending.submit(reader, transaction, wait_seconds(wait))


@command_errors()
def wait_for_block(reader: "Reader", identifier: str) -> "chain_types.Sent":
    """Wait until a block includes a transaction; raises `CommandError`."""
    from bflnode.node.actions import sending

    return sending.wait_for_block(reader, identifier, WAIT_S)


def wait_seconds(wait: bool) -> float | None:
    """An operation's `wait_s` for the option `--wait`."""
    return WAIT_S if wait else None


def emit_sent(answer: "chain_types.Sent", as_json: bool, subject: str = "") -> None:
    """Say what became of a transaction. `subject` says what it does, such as its amount and recipient."""
    emit(answer, as_json, lambda sent: paragraph(f"{subject}: " * bool(subject) + _outcome_text(sent)))
    if not as_json:
        show_resumed(answer)


def show_resumed(answer: Mapping[str, Any], noun: str = "payment") -> None:
    """Say on standard output if the reported outcome is that of an earlier command."""
    if answer.get("is_resumed"):
        paragraph(
            f"This is the earlier {noun}, sent at {moment(answer['sent_ms'])}: no new {noun} was made. "
            "To make another, repeat the command with --new."
        )


def _outcome_text(answer: "chain_types.Sent") -> str:
    if answer["status"] == "included":
        return f"transaction {answer['id']} is in block {answer['height']}"
    check = with_home(f"`bflnode tx {short(answer['id'])}`")
    return f"transaction {answer['id']} is waiting for a block: check the outcome with {check}"
