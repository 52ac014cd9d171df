"""The verbs about stake: validators, bonding and unbonding, leaving jail, evidence."""

import sys
import time
from functools import partial
from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.members import Labels, labels_of
from bflnode.node.cli.console.options import CommandError, examples, reading, reading_options
from bflnode.node.cli.console.output import emit, facts, table
from bflnode.node.cli.console.sending import (
    emit_sent,
    new_option,
    require_running,
    send,
    sending_options,
    wait_for_block,
)
from bflnode.node.cli.console.staleness import warn_if_stale
from bflnode.node.support.formatting import moment, percent, short

if TYPE_CHECKING:
    from bflnode.node.api import chain_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


ALL = "all"
"""Instead of an amount."""


@click.group(epilog=examples("bflnode validator list", "bflnode validator bond 5", "bflnode validator unjail"))
def validator() -> None:
    """Show validators; bond, unbond or unjail this node's stake."""


@validator.command("list", epilog=examples("bflnode validator list", "bflnode validator list --json"))
@reading_options
def list_validators(home: "Home", as_json: bool) -> None:
    """List the active validators and other accounts with stake."""
    with reading(home) as reader:
        answer = reader.validators()
        warn_if_stale(reader, as_json)
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_list, label=label))


def _render_list(answer: "list[chain_types.ValidatorLine]", label: Labels) -> None:
    from bflnode.node.support.formatting import plain_tokens

    table(
        ["validator", "stake", "voting power", "standing", "missed", "unbonding", "own"],
        [
            (
                label(entry["account"]),
                plain_tokens(entry["stake"]),
                percent(entry["share"]) if entry["votes"] else "-",
                entry["standing"],
                f"{entry['missed']} of {entry['recorded']}",
                plain_tokens(sum(part["amount"] for part in entry["unbonding"])),
                entry["is_own"],
            )
            for entry in answer
        ],
    )


@validator.command(epilog=examples("bflnode validator show", "bflnode validator show 3fa9 --json"))
@click.argument("account", default="")
@reading_options
def show(account: str, home: "Home", as_json: bool) -> None:
    """Show an account's validator status and any action needed.

    ACCOUNT is a name, an account id or a prefix of one; default: this node's account.
    """
    with reading(home) as reader:
        answer = reader.validator(reference=account)
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_validator, label=label))


def _render_validator(answer: "chain_types.Validator", label: Labels) -> None:
    from bflnode.node.support.formatting import tokens_text

    position = answer["queue_position"]
    facts(
        [
            ("account", label.with_id(answer["account"])),
            ("standing", answer["standing"]),
            ("stake", tokens_text(answer["stake"])),
            ("voting power", percent(answer["share"]) if answer["votes"] else "none"),
            ("index in commits", answer["index"]),
            ("proposer queue", "not queued" if position is None else f"position {position + 1}"),
            ("missed", f"{answer['missed']} of the last {answer['recorded']} commits"),
            ("jailed until", moment(answer["jailed_until_ms"])),
            *(
                ("unbonding", f"{tokens_text(entry['amount'])}, released at {moment(entry['release_ms'])}")
                for entry in answer["unbonding"]
            ),
            *([("next step", answer["advice"])] if answer["advice"] else []),
        ]
    )


@validator.command(epilog=examples("bflnode validator bond 5", "bflnode validator bond 0.5 --no-wait --json"))
@click.argument("amount", metavar="TOKENS")
@new_option
@sending_options
def bond(amount: str, wait: bool, home: "Home", as_json: bool, is_new: bool = False) -> None:
    """Bond tokens from this node's balance as stake.

    With enough stake, the node validates from the next block on. A network that names its validators refuses this: use
    `bflnode decision draft --add-validator`.
    """
    from bflnode.consensus.chain.transaction import Bond
    from bflnode.node.actions.sending import included_payments
    from bflnode.node.chain.decision_file import MORE_TOKENS
    from bflnode.node.support.formatting import plain_tokens, tokens_text

    micro_tokens = _amount(amount)
    with reading(home) as reader:
        require_running(reader, home)
        own = reader.account()
        if own["balance"] < micro_tokens and (is_new or Bond(micro_tokens) not in included_payments(reader, home)):
            free, wanted = tokens_text(own["balance"]), tokens_text(micro_tokens)
            raise CommandError(
                f"insufficient-funds: {free} are available, the bond needs {wanted}: bond less. {MORE_TOKENS}"
            )
        if own["balance"] >= micro_tokens and (warning := _dependence_warning(reader.validators(), micro_tokens)):
            click.echo(f"warning: {warning}", err=True)
            if sys.stdin.isatty() and not as_json:
                click.confirm("Bond these tokens?", abort=True, err=True)
        answer = send(reader, home, Bond(micro_tokens), own, wait=wait, is_new=is_new)
    emit_sent(answer, as_json, f"bond of {plain_tokens(micro_tokens)} tokens")


def _dependence_warning(validators: "list[chain_types.ValidatorLine]", micro_tokens: int) -> str:
    """A warning if the other validators have a quorum without this node before a bond, and not after it."""
    from bflnode.consensus.chain.quorum import is_quorum
    from bflnode.node.support.formatting import tokens_text

    others = sum(one["stake"] for one in validators if one["index"] is not None and not one["is_own"])
    own = sum(one["stake"] for one in validators if one["is_own"])
    total = others + own + micro_tokens
    if is_quorum(others, total) or not is_quorum(others, others + own):
        return ""
    return (
        f"this node will hold {percent(1 - others / total)} of the voting power, so the chain halts whenever it stops. "
        f"To prevent that, keep its stake below {tokens_text(others // 2)}"
    )


@validator.command(epilog=examples("bflnode validator unbond 2.5", "bflnode validator unbond all --json"))
@click.argument("amount", metavar="TOKENS|all")
@new_option
@sending_options
def unbond(amount: str, wait: bool, home: "Home", as_json: bool, is_new: bool = False) -> None:
    """Unbond tokens from this node's stake.

    The tokens are released after the unbonding period, and can be slashed until then. While other validators are
    offline, the amount is limited so that the online validators keep a quorum.
    """
    from bflnode.consensus.chain.transaction import Unbond
    from bflnode.node.actions.sending import included_payments
    from bflnode.node.support.formatting import plain_tokens

    wanted_tokens = None if amount == ALL else _amount(amount)
    with reading(home) as reader:
        require_running(reader, home)
        stake = reader.validator()["stake"]
        earlier = (one for one in included_payments(reader, home) if isinstance(one, Unbond) and not is_new)
        resumed = (one for one in earlier if one.amount == wanted_tokens or (wanted_tokens is None and not stake))
        body = next(resumed, None) or Unbond(_unbonded_amount(reader, stake, wanted_tokens))
        answer = send(reader, home, body, reader.account(), wait=wait, is_new=is_new)
    emit_sent(answer, as_json, f"unbonding of {plain_tokens(body.amount)} tokens")


def _unbonded_amount(reader: "Reader", stake: int, wanted_tokens: int | None) -> int:
    """The amount, by default the whole stake. Warns if the chain would tolerate fewer outages."""
    from bflnode.node.chain.decision_file import outage_warning
    from bflnode.node.support.formatting import tokens_text

    if not stake:
        raise CommandError("insufficient-stake: this node has no bonded stake")
    micro_tokens = stake if wanted_tokens is None else wanted_tokens
    if stake < micro_tokens:
        bonded, wanted = tokens_text(stake), tokens_text(micro_tokens)
        raise CommandError(f"insufficient-stake: {bonded} are bonded, {wanted} were requested: unbond less")
    active = [one for one in reader.validators() if one["index"] is not None]
    left = [one["stake"] - (micro_tokens if one["is_own"] else 0) for one in active]
    if warning := outage_warning([one["stake"] for one in active], [amount for amount in left if amount]):
        click.echo(f"warning: {warning}", err=True)
    return micro_tokens


@validator.command(epilog=examples("bflnode validator unjail", "bflnode validator unjail --json"))
@sending_options
def unjail(wait: bool, home: "Home", as_json: bool) -> None:
    """Unjail this validator once its jail period is over.

    The node votes again from the next block on. It also unjails itself unless signing.auto_unjail is off; the command
    then reports that transaction.
    """
    from bflnode.consensus.chain.transaction import Unjail

    with reading(home) as reader:
        require_running(reader, home)
        found, chain = reader.validator(), reader.status()
        if found["tombstoned"]:
            raise CommandError(f"tombstoned: {found['advice']}")
        if sent := _automatic_unjail(reader, home, is_jailed=found["jailed"]):
            emit_sent(wait_for_block(reader, sent["id"]) if wait else sent, as_json)
            return
        if not found["jailed"]:
            raise CommandError(f"not-jailed: the account's standing is {found['standing']}: nothing to do")
        if chain["syncing"]:
            raise CommandError("the node is still catching up, and would be jailed again: wait until it has caught up")
        if max(chain["head_time_ms"], time.time_ns() // 1_000_000) < (found["jailed_until_ms"] or 0):
            raise CommandError(
                f"jailed: the jail period lasts until {moment(found['jailed_until_ms'])}: try again then"
            )
        answer = send(reader, home, Unjail(), reader.account(), wait=wait)
    emit_sent(answer, as_json)


def _automatic_unjail(reader: "Reader", home: "Home", *, is_jailed: bool) -> "chain_types.Sent | None":
    """The UNJAIL with which the node was quicker than this command. It is reported once, as if it were sent now."""
    from bflnode.node.api.errors import RpcError

    try:
        found = reader.tx(reference=home.unjail_receipt.read_text("ascii", "replace"))
        home.unjail_receipt.unlink()
    except OSError, RpcError:
        return None
    if is_jailed and found["status"] == "included" and reader.validator()["jailed"]:
        return None  # it ended an earlier jail period
    return {"id": found["id"], "status": found["status"], "height": found["height"]}


def _amount(text: str) -> int:
    from bflnode.node.support.formatting import parse_tokens

    try:
        micro_tokens = parse_tokens(text)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="TOKENS") from error
    if not micro_tokens:
        raise click.BadParameter("the amount is zero: give an amount above 0", param_hint="TOKENS")
    return micro_tokens


@click.group(epilog=examples("bflnode evidence list", "bflnode evidence extract forged.proof --send"))
def evidence() -> None:
    """List slashings and extract double-signing evidence."""


@evidence.command("list", epilog=examples("bflnode evidence list", "bflnode evidence list --json"))
@reading_options
def list_evidence(home: "Home", as_json: bool) -> None:
    """List all slashings on this chain.

    With --json the output includes the signed messages that prove double signing.
    """
    with reading(home) as reader:
        answer = reader.evidence()
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_evidence, label=label))


def _render_evidence(answer: "list[chain_types.Offence]", label: Labels) -> None:
    from bflnode.node.support.formatting import plain_tokens

    table(
        ["offender", "offence", "block", "slashed", "transaction id", "reporter"],
        [
            (
                label(entry["account"]),
                entry["kind"],
                entry["height"],
                plain_tokens(entry["slashed"]),
                short(entry["transaction"]),
                label(entry["reporter"]),
            )
            for entry in answer
        ],
        empty="no validator has been slashed",
    )
