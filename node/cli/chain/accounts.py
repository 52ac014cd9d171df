"""The verbs about accounts: keys, accounts, queue, transfers."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.members import Labels, labels_of, task_labels
from bflnode.node.cli.console.options import (
    CommandError,
    OwnPath,
    examples,
    home_option,
    local_options,
    reading,
    reading_options,
    task_option,
)
from bflnode.node.cli.console.output import emit, facts, notify, table
from bflnode.node.cli.console.sending import emit_sent, new_option, require_running, send, sending_options
from bflnode.node.cli.console.staleness import warn_if_stale
from bflnode.node.support.formatting import title_of_task_in

from .round_text import task_command

if TYPE_CHECKING:
    from bflnode.consensus.codec.types import AccountId
    from bflnode.node.api import chain_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


@click.group(
    invoke_without_command=True,
    epilog=examples("bflnode keys", "bflnode keys admit --admission-key admission.key -o admission.json 3fa9…"),
)
@local_options
@click.pass_context
def keys(context: click.Context, home: "Home", as_json: bool) -> None:
    """Show, protect and replace this node's keys, and admit accounts.

    Without a subcommand, shows the node's account and peer id.
    """
    if context.invoked_subcommand is None:
        emit(_identity(home), as_json, lambda answer: facts((name.replace("_", " "), answer[name]) for name in answer))


def _identity(home: "Home") -> dict[str, Any]:
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.p2p.transport.peer_identity import peer_id_text

    home.require()
    return {
        "account": account_text(home.load_account()),
        "node_id": peer_id_text(home.load_peer_seed()),
        "account_key_file": str(home.account_key_file),
        "peer_key_file": str(home.peer_key_file),
        "has_credential": home.load_credential() is not None,
    }


@keys.command("show", epilog=examples("bflnode keys show --json"))
@local_options
def keys_show(home: "Home", as_json: bool) -> None:
    """Show this node's account and peer id.

    Secret keys are never shown.
    """
    emit(_identity(home), as_json, lambda answer: facts((name.replace("_", " "), answer[name]) for name in answer))


@keys.command(
    "admit",
    epilog=examples(
        "bflnode keys admit -o admission.json 3fa9…",
        "bflnode keys admit --admission-key admission.key -o admission.json 3fa9…",
    ),
)
@click.argument("account")
@click.option(
    "--admission-key", type=OwnPath(), help="File with the network's admission key; default: this node's account key."
)
@click.option(
    "-o", "--output", "--out", "out", type=OwnPath(), help="Where to write the credential; default: standard output."
)
@home_option
def keys_admit(account: str, admission_key: Path | None, out: Path | None, home: "Home") -> None:
    """Create an admission credential for a new account.

    The credential opens ACCOUNT with its initial tokens. On a private network it also contains the pre-shared network
    key, encrypted for that account alone. If a decision has opened ACCOUNT already, any member can run this command
    to pass on the pre-shared key.
    """
    from bflnode.consensus.codec.keys import account_text, parse_account
    from bflnode.node.config.account_names import known_names
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.membership.founding.admission import credential_text, network_key_text
    from bflnode.node.p2p.transport.network_key import load_network_key

    try:
        admitted = parse_account(known_names(home).get(account, account))
    except ValueError as error:
        raise CommandError(f"{error}; `bflnode keys` on the new member's node shows the account") from error
    genesis = home.require().load_genesis()
    network_key = bytes.fromhex(load_network_key(home, load_configuration(home)) or "") or None
    if admission_key is None and home.load_account() == genesis.admission_key:
        admission_key = home.account_key_file
    is_member = _check_admissible(home, account_text(admitted))
    if admission_key is not None:
        text = credential_text(admission_key, genesis, admitted, network_key)
    elif is_member:
        text = network_key_text(admitted, network_key)
    else:
        raise CommandError(
            f"only account {account_text(genesis.admission_key)[:12]} can admit new members: ask its owner, or "
            "give its key file with --admission-key; or use `bflnode decision draft --add-member`"
        )
    if out is None:
        click.echo(text, nl=False)
        return
    try:
        out.write_text(text, encoding="utf-8")
    except OSError as error:
        raise CommandError(f"cannot write {out}: {error.strerror}") from error
    click.echo(f"wrote {out}: give it to the new member, who runs `bflnode keys accept {out.name}`")


def _check_admissible(home: "Home", account: str) -> bool:
    """Whether the account exists already; raises `CommandError` if the home's chain would never open it."""
    from bflnode.node.api.errors import RpcError, UnreachableError

    try:
        with reading(home) as reader:
            chain = reader.decisions()
    except (RpcError, UnreachableError) as error:  # such as a node that is starting
        click.echo(f"warning: cannot check that a place for a newcomer is left: {error}", err=True)
        return False
    if any(member["account"] == account for member in chain["members"]):
        return True
    if account in chain["removed"]:
        raise CommandError("a decision has removed this account permanently: its owner needs a new key")
    if chain["admission_obstacle"]:
        upgrade = "" if chain["is_supported"] else ", after `bflnode chain upgrade`"
        raise CommandError(f"{chain['admission_obstacle']}: use `bflnode decision draft --add-member`{upgrade}")
    return False


@keys.command("accept", epilog=examples("bflnode keys accept admission.json"))
@click.argument("file", type=OwnPath())
@home_option
def keys_accept(file: Path, home: "Home") -> None:
    """Install the admission credential for this node's account.

    FILE comes from `bflnode keys admit`. The node uses the credential at its next start.
    """
    from bflnode.node.membership.founding.admission import check_credential, take_network_key, write_credential

    home.require()
    account = home.load_account()
    credential = check_credential(file, home.load_genesis(), account)
    take_network_key(file, home)
    write_credential(home, account, credential)
    installed = home.admission_file if home.admission_file.exists() else "the admission"
    click.echo(f"{installed} is in place: (re)start the node to join")


@click.command(epilog=examples("bflnode account", "bflnode account south", "bflnode account list --json"))
@click.argument("account_id", metavar="[ACCOUNT|list]", default="")
@click.option("--all", "show_all", is_flag=True, hidden=True, help="List all accounts.")
@reading_options
def account(account_id: str, show_all: bool, home: "Home", as_json: bool) -> None:
    """Show an account's balance, stake, tasks and recent changes.

    ACCOUNT is a name, an account id or a prefix of one; default: this node's account. `account list` lists all.
    """
    if show_all or account_id == "list":
        with reading(home) as reader:
            accounts = reader.accounts()
            warn_if_stale(reader, as_json)
            label = labels_of(reader)
        emit(accounts, as_json, partial(_render_accounts, label=label))
    else:
        with reading(home) as reader:
            found = reader.account(reference=account_id)
            warn_if_stale(reader, as_json)
            label = labels_of(reader)
        emit(found, as_json, partial(_render_account, label=label))


def _render_accounts(accounts: "list[chain_types.AccountLine]", label: Labels) -> None:
    from bflnode.node.support.formatting import plain_tokens

    table(
        ["account", "balance", "stake", "own"],
        [
            (label.with_id(row["account"]), plain_tokens(row["balance"]), plain_tokens(row["stake"]), row["is_own"])
            for row in accounts
        ],
    )


def _render_account(answer: "chain_types.Account", label: Labels) -> None:
    from bflnode.node.privacy.budget_text import public_text
    from bflnode.node.support.formatting import plain_tokens, tokens_text

    position, told = answer["queue_position"], answer["privacy"]
    absence = (
        "a decision has removed or replaced this key" if answer["is_removed"] else "the account does not exist yet"
    )
    facts(
        [
            ("member", label(answer["account"])),
            ("account", answer["account"]),
            ("balance", tokens_text(answer["balance"]) + ("" if answer["exists"] else f", {absence}")),
            ("stake", tokens_text(answer["stake"])),
            ("nonce", answer["nonce"]),
            ("proposer queue", "not queued" if position is None else f"position {position + 1}"),
            *(("task", f"{title_of_task_in(task)}: {_participation_text(task)}") for task in answer["tasks"]),
            *([("privacy budget", public_text(told))] if told else []),
        ]
    )
    table(
        ["from block", "balance"],
        [(change["height"], plain_tokens(change["balance"])) for change in answer["history"]],
        empty="the balance has never changed",
    )


def _participation_text(task: "chain_types.Participation") -> str:
    samples = f"{task['samples']} samples, " if task["publishes_count"] else ""
    return f"{samples}round points {task['reputation']}"


@click.command(epilog=examples("bflnode queue", "bflnode queue --task study", "bflnode queue --json"))
@reading_options
@task_option
def queue(home: "Home", as_json: bool, task: str = "") -> None:
    """Show a task's packing queue, aggregator order and validators.

    After each learning round, validators whose models were aggregated join the queue, the most central of each cluster
    first. The queue of a task from the genesis also proposes blocks; that of a published task only elects its
    aggregators. A task that elects by race or by stake does not use it.
    """
    with reading(home) as reader:
        answer = reader.queue(task)
        label = labels_of(reader)
        title = task_labels(reader).get(answer["task"] or "")
        warn_if_stale(reader, as_json)
    emit(answer, as_json, partial(_render_queue, label=label, task=title))


def _election_facts(answer: "chain_types.Queue", label: Labels) -> list[tuple[str, object]]:
    from bflnode.node.api.chain_types import QUEUE_ROLES

    role, queued = answer["role"], label.listed(answer["queue"])
    drawn = {"race": "a race, in an order drawn by stake and reputation", "stake": "a draw by stake"}
    if election := drawn.get(answer["election"] or ""):
        return [
            ("election", f"{election}; {task_command('round latest', answer['task'])} shows the last one"),
            (
                "packing queue",
                "not used by this task" if role == "unused" else f"only proposes blocks: {queued or '-'}",
            ),
        ]
    eligible = "each cluster's centroid, with its ties, or else its most central validator"
    if answer["queues_all_validators"]:
        eligible = "validators whose models were aggregated, the most central of each cluster first"
    return [
        ("packing queue", queued or "empty" + ": validators are drawn by stake" * (role not in ("ended", "no_task"))),
        ("effect", QUEUE_ROLES.get(role)),
        ("eligible", eligible),
        *([("last entrants", task_command("clusters latest", answer["task"]))] if answer["task"] else []),
    ]


def _render_queue(answer: "chain_types.Queue", label: Labels, task: str | None) -> None:
    from bflnode.node.support.formatting import plain_tokens

    facts(
        [
            ("task", task),
            *_election_facts(answer, label),
            ("aggregator", label(answer["aggregator"])),
            ("failover order", label.listed(answer["line"][1:]) or "-"),
            ("admission pool", f"{plain_tokens(answer['admission_pool'])} tokens"),
            ("supply", f"{plain_tokens(answer['supply'])} tokens"),
        ]
    )
    voters = [one for one in answer["validators"] if one["votes"]]
    columns: dict[str, list[object]] = {
        "index": [one["index"] for one in voters],
        "validator": [label.with_id(one["account"]) for one in voters],
        "stake": [plain_tokens(one["stake"]) for one in voters],
        "queue position": [None if one["queue_position"] is None else one["queue_position"] + 1 for one in voters],
        "own": [one["is_own"] for one in voters],
    }
    if answer["election"] in ("race", "stake"):  # a position would read as the order of the aggregators
        del columns["queue position"]
    table(list(columns), zip(*columns.values(), strict=True))


@click.command(
    epilog=examples("bflnode transfer south 0.25", "bflnode transfer --to 3fa9… --amount 2 --no-wait --json")
)
@click.argument("words", metavar="[ACCOUNT TOKENS]", nargs=-1)
@click.option("--to", "recipient", metavar="ACCOUNT", help="Recipient's name, account id or id prefix.")
@click.option("--amount", metavar="TOKENS", help="Number of tokens to send, such as 2 or 0.25.")
@new_option
@sending_options
def transfer(
    recipient: str | None,
    amount: str | None,
    wait: bool,
    home: "Home",
    as_json: bool,
    words: tuple[str, ...] = (),
    *,
    is_new: bool = False,
) -> None:
    """Send tokens from this node's account.

    Give the recipient and the amount as arguments, or with --to and --amount. The node must be running. A transfer
    expires if no block includes it within an hour.

    After a time-out or an interrupt, the next equal transfer only reports the earlier one, however much later it comes.
    Give --new for recurring payments. Retry without it, and check that the reported payment is not an older one.
    """
    from bflnode.node.support.formatting import parse_tokens, plain_tokens

    recipient, amount = _recipient_and_amount(recipient, amount, list(words))
    try:
        micro_tokens = parse_tokens(amount)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="TOKENS" if amount in words else "--amount") from error
    with reading(home) as reader:
        require_running(reader, home)
        to = reader.account(reference=recipient)
        subject = f"transfer of {plain_tokens(micro_tokens)} tokens to {labels_of(reader).with_id(to['account'])}"
        if note := _treasury_note(reader, home, to["account"]):
            notify(note)
        try:
            answer = _send(reader, home, to, micro_tokens, wait=wait, is_new=is_new)
        except CommandError as error:
            if error.answer is not None:
                error.answer.update(to=to["account"], amount=micro_tokens)
            raise
    emit_sent({**answer, "to": to["account"], "amount": micro_tokens}, as_json, subject)


def _recipient_and_amount(recipient: str | None, amount: str | None, words: list[str]) -> tuple[str, str]:
    """The arguments stand for the options that are not given, in this order."""
    usage = "give the recipient and the amount once each, as in `bflnode transfer south 0.25`"
    if recipient is None and words:
        recipient = words.pop(0)
    if amount is None and words:
        amount = words.pop(0)
    if words:
        raise click.UsageError(f"Unexpected argument {words[0]!r}: {usage}.")
    if recipient is None or amount is None:
        raise click.UsageError(f"Missing option '{'--to' if recipient is None else '--amount'}': {usage}.")
    return recipient, amount


def _treasury_note(reader: "Reader", home: "Home", account_id: str) -> str:
    """Where the tokens go if the recipient is the treasury; otherwise empty."""
    from bflnode.consensus.chain.edition import rules_of
    from bflnode.consensus.codec.keys import account_text
    from bflnode.consensus.economy.treasury import treasury_account

    if account_id != account_text(treasury_account(home.load_genesis().beacon)):
        return ""
    note = "note: nobody holds the treasury's key, so nobody can send these tokens back. They go to the admission pool"
    if rules_of(reader.edition()["edition"]).refunds_to_pool:
        return f"{note}, which pays new members and a testnet's repeating task; the treasury's balance stays 0."
    return f"{note} after `bflnode chain upgrade`, and stay in the treasury until then."


def _send(
    reader: "Reader", home: "Home", to: "chain_types.Account", micro_tokens: int, *, wait: bool, is_new: bool
) -> "chain_types.Sent":
    from bflnode.consensus.chain.transaction import Transfer
    from bflnode.consensus.codec.keys import parse_account
    from bflnode.node.actions.sending import included_payments
    from bflnode.node.chain.decision_file import MORE_TOKENS
    from bflnode.node.support.formatting import tokens_text

    own = reader.account()
    for body in () if is_new else included_payments(reader, home):
        if isinstance(body, Transfer) and body.amount == micro_tokens and _is_key_of(reader, body.to, to["account"]):
            return send(reader, home, body, own, wait=wait)
    if own["balance"] < micro_tokens:
        free, wanted = tokens_text(own["balance"]), tokens_text(micro_tokens)
        shortfall = f"{free} are available, the transfer needs {wanted}"
        raise CommandError(f"insufficient-funds: {shortfall}: send less. {MORE_TOKENS}")
    return send(reader, home, Transfer(parse_account(to["account"]), micro_tokens), own, wait=wait, is_new=is_new)


def _is_key_of(reader: "Reader", key: "AccountId", account_id: str) -> bool:
    """Whether a key is an account's, or was so until a decision replaced it."""
    from bflnode.consensus.codec.keys import account_text

    if account_text(key) == account_id:
        return True
    members = reader.decisions()["members"]
    return any(one["account"] == account_id and account_text(key) in one["earlier_keys"] for one in members)
