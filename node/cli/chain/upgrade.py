"""The verbs that take a running chain to a later edition: `chain upgrade status`, `approve`, `apply`."""

import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.members import labels_of
from bflnode.node.cli.console.options import CommandError, OwnPath, examples, reading, reading_options, require_free
from bflnode.node.cli.console.output import emit, facts, table
from bflnode.node.cli.console.sending import hand_in, require_running, sending_options
from bflnode.node.support.formatting import short

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import Upgrade
    from bflnode.node.api import chain_types
    from bflnode.node.config.home import Home

Label = Callable[[str], str]
"""Writes an account for people."""

FILE = OwnPath(dir_okay=False)

VALID_BLOCKS = 100_000
"""Some hours of a chain that never rests, two months of one that has nothing to do."""


@click.group(
    "upgrade",
    epilog=examples(
        "bflnode chain upgrade status",
        "bflnode chain upgrade approve -o mine.json",
        "bflnode chain upgrade apply mine.json theirs.json others.json",
    ),
)
def chain_upgrade() -> None:
    """Upgrade the chain to a later edition (hard fork).

    An edition is a version of the consensus rules. A chain keeps its edition until more than two thirds of the
    members approve a later one; on a chain that votes by stake, validators with that share of the stake. First update
    all nodes to a version that supports the new edition: an outdated node halts at the upgrade, and continues once it
    is updated. An upgrade cannot be undone.
    """


@chain_upgrade.command("status", epilog=examples("bflnode chain upgrade status", "bflnode chain upgrade status --json"))
@reading_options
def upgrade_status(home: "Home", as_json: bool) -> None:
    """Show the chain's edition and its readiness for an upgrade.

    Lists the corrections in the latest edition, and which validators' nodes support it.
    """
    from bflnode.node.membership.decisions.upgrades import corrections

    with reading(home) as reader:
        answer, label = reader.edition(), labels_of(reader).with_id
    corrected = corrections(answer["edition"], max(answer["edition"], answer["latest_edition"]))
    emit({**answer, "corrections": corrected}, as_json, lambda _: _render_status(answer, corrected, label))


def _older_node_text(chain: "chain_types.Edition") -> str:
    """The remedy for a running node with an earlier version, which calls its own edition the latest; else empty."""
    from bflnode.consensus.chain.edition import LATEST_EDITION

    if chain["latest_edition"] >= LATEST_EDITION:
        return ""
    return (
        f"this chain has edition {chain['edition']}, and the running node has an earlier version, without edition "
        f"{LATEST_EDITION}: update it, and restart it with `bflnode stop` and `bflnode start --background`"
    )


def _render_status(answer: "chain_types.Edition", corrected: dict[str, str], label: Label) -> None:
    from bflnode.node.support.formatting import plain_tokens

    present, latest = answer["edition"], answer["latest_edition"]
    if (older := _older_node_text(answer)) or present == latest:
        click.echo(older or f"this chain has edition {present}, the latest that this version supports")
        return
    ready = sum(entry["stake"] for entry in answer["validators"] if entry["knows_latest"])
    facts(
        [
            ("edition", f"{present}; this version supports {latest}"),
            (
                f"nodes that support {latest}",
                f"have {plain_tokens(ready)} of {plain_tokens(answer['stake'])} tokens at stake",
            ),
        ]
    )
    members = answer["members"]
    if members:
        facts([("approvals", f"more than two thirds of the {len(members)} members must approve")])
    _show_corrections(latest, corrected)
    listed = {entry["account"]: entry for entry in (*answer["validators"], *(members or ()))}
    table(
        ["member" if members else "validator", "stake", f"supports edition {latest}", "own"],
        [
            (label(entry["account"]), plain_tokens(entry["stake"]), entry["knows_latest"], entry["is_own"])
            for entry in listed.values()
        ],
    )


def _show_corrections(edition: int, found: dict[str, str]) -> None:
    click.echo(f"corrections in edition {edition} for this chain:")
    for name, text in found.items():
        click.echo(textwrap.fill(f"{name}: {text}", 110, initial_indent="  ", subsequent_indent="    "))


@chain_upgrade.command(
    "approve",
    epilog=examples(
        "bflnode chain upgrade approve -o mine.json",
        "bflnode chain upgrade approve --edition 2 --last-block 300000 -o mine.json --json",
    ),
)
@click.option(
    "--edition", type=click.IntRange(2), help="Edition to approve; default: the latest that this version supports."
)
@click.option(
    "--valid-blocks",
    default=VALID_BLOCKS,
    show_default=True,
    type=click.IntRange(1, 10**12),
    metavar="N",
    help="Minimum number of further blocks for which the approval is valid. The last height is rounded up to a "
    "multiple of N, so that approvals signed at about the same time match.",
)
@click.option(
    "--last-block",
    type=click.IntRange(1, 10**15),
    metavar="HEIGHT",
    help="Last height at which the approval is valid; overrides --valid-blocks.",
)
@click.option("-o", "--output", "--out", "out", required=True, type=FILE, help="Where to write the approval.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@reading_options
def upgrade_approve(
    edition: int | None,
    valid_blocks: int,
    last_block: int | None,
    out: Path,
    force: bool,
    home: "Home",
    as_json: bool,
) -> None:
    """Sign this member's approval of an upgrade.

    Send the approval file to the operator who runs `bflnode chain upgrade apply`.
    """
    from bflnode.consensus.codec.keys import account_text
    from bflnode.consensus.codec.types import ChainId
    from bflnode.node.membership.decisions.upgrades import approve, corrections

    require_free(out, force)
    with reading(home) as reader:
        chain = reader.edition()
    if older := _older_node_text(chain):
        raise CommandError(older)
    present, latest = chain["edition"], chain["latest_edition"]
    edition = latest if edition is None else edition
    if edition > latest:
        raise CommandError(f"this version supports no edition after {latest}: update bflnode first")
    if edition <= present:
        raise CommandError(f"this chain has edition {present} already: there is nothing to approve")
    key = home.load_account_key()
    if account_text(key.account) not in {entry["account"] for entry in chain["members"] or chain["validators"]}:
        if chain["members"]:
            raise CommandError("this account has no vote, so its approval does not count: see `bflnode decision list`")
        raise CommandError(
            "this account is not a validator, so its approval does not count: see `bflnode validator show`"
        )
    last = last_block or (chain["height"] // valid_blocks + 2) * valid_blocks
    approval = approve(key, ChainId(bytes.fromhex(chain["chain_id"])), edition, last)
    try:
        out.write_text(approval.text, encoding="utf-8")
    except OSError as error:
        raise CommandError(f"cannot write {out}: {error.strerror}") from error
    answer = {
        "file": str(out),
        "edition": edition,
        "last_height": last,
        "account": account_text(key.account),
        "corrections": corrections(present, edition),
    }
    emit(answer, as_json, _render_approval)


def _render_approval(answer: dict[str, Any]) -> None:
    _show_corrections(answer["edition"], answer["corrections"])
    click.echo(
        f"wrote {answer['file']}, which approves edition {answer['edition']} up to block {answer['last_height']}: "
        "give it to the operator who applies the upgrade with `bflnode chain upgrade apply`"
    )


@chain_upgrade.command(
    "apply",
    epilog=examples(
        "bflnode chain upgrade apply mine.json theirs.json others.json",
        "bflnode chain upgrade apply approvals/*.json --no-wait --json",
    ),
)
@click.argument("files", nargs=-1, required=True, type=FILE)
@sending_options
def upgrade_apply(files: tuple[Path, ...], wait: bool, home: "Home", as_json: bool) -> None:
    """Combine members' approvals and submit the upgrade.

    The running node sends the upgrade to the proposers of the next blocks. It is not sent to nodes of earlier versions,
    which would treat it as a protocol violation.
    """
    from bflnode.consensus.chain.transaction import sign_transaction
    from bflnode.node.membership.decisions.upgrades import put_together, read_approval

    home.require()
    chain_id, body = put_together(files, map(read_approval, files))
    with reading(home) as reader:
        require_running(reader, home)
        chain = reader.edition()
        if older := _older_node_text(chain):
            raise CommandError(older)
        if chain["chain_id"] != chain_id.hex():
            raise CommandError(f"{files[0]} is for chain {chain_id.hex()[:16]}, this is {chain['chain_id'][:16]}")
        if chain["edition"] >= body.edition:
            raise CommandError(f"this chain has edition {chain['edition']} already: there is nothing to apply")
        label = labels_of(reader)
        _require_versions(chain, label)
        approved = _count(body, chain, label) if chain["members"] else _weigh(body, chain, label)
        transaction = sign_transaction(home.load_account_key(), chain_id, body)
        try:
            sent = hand_in(reader, transaction, wait=wait)
        except CommandError:
            if reader.edition()["edition"] < body.edition:
                raise
            sent = {"id": transaction.id.hex(), "status": "superseded"}
    emit({**sent, "edition": body.edition, **approved}, as_json, _render_applied)


def _require_versions(chain: "chain_types.Edition", label: Label) -> None:
    """Refuse an upgrade that the nodes which vote can't agree on.

    Raises:
        CommandError: too many say that they don't know the edition.
    """
    from bflnode.consensus.chain.quorum import is_quorum
    from bflnode.node.support.formatting import plain_tokens

    outdated = [entry for entry in chain["validators"] if entry["knows_latest"] is False]
    stake = sum(entry["stake"] for entry in outdated)
    if not is_quorum(chain["stake"] - stake, chain["stake"]):
        raise CommandError(
            f"the nodes of {', '.join(label(entry['account']) for entry in outdated)} do not support the edition, and "
            f"have {plain_tokens(stake)} of {plain_tokens(chain['stake'])} tokens at stake: update them first"
        )


def _count(body: "Upgrade", chain: "chain_types.Edition", label: Label = short) -> dict[str, Any]:
    """The tally where members have one vote each; raises `CommandError` without a quorum."""
    from bflnode.consensus.chain.quorum import is_quorum
    from bflnode.consensus.codec.keys import account_text

    accounts, members = {account_text(approval.account) for approval in body.approvals}, chain["members"] or []
    missing = [entry["account"] for entry in members if entry["account"] not in accounts]
    votes, lacking = len(members) - len(missing), ", ".join(map(label, missing))
    have = f"{votes} of {len(members)} members have approved"
    if not is_quorum(votes, len(members)):
        raise CommandError(f"{have}, but more than two thirds are required: ask {lacking} for approval")
    if missing:
        click.echo(f"{have}; missing: {lacking}", err=True)
    # A member's approval says nothing about the validators, without whose updated nodes the chain would halt.
    ready = sum(one["stake"] for one in chain["validators"] if one["knows_latest"] or one["account"] in accounts)
    if not is_quorum(ready, chain["stake"]):
        raise CommandError(
            "too few validators are known to support the edition: collect their approvals, or apply the upgrade at a "
            "validator's node"
        )
    stake = sum(entry["stake"] for entry in chain["validators"] if entry["account"] in accounts)
    return {"approved": stake, "stake": chain["stake"], "missing": missing, "votes": votes, "members": len(members)}


def _weigh(body: "Upgrade", chain: "chain_types.Edition", label: Label = short) -> dict[str, Any]:
    """Whose approval is missing, and how much stake that is.

    Raises:
        CommandError: it is too much.
    """
    from bflnode.consensus.chain.quorum import is_quorum
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.support.formatting import plain_tokens

    accounts = {account_text(approval.account) for approval in body.approvals}
    given = [entry["stake"] for entry in chain["validators"] if entry["account"] in accounts]
    missing = [entry for entry in chain["validators"] if entry["account"] not in accounts]
    weight, total = sum(given), chain["stake"]
    have = f"validators with {plain_tokens(weight)} of {plain_tokens(total)} tokens at stake have approved"
    lacking = ", ".join(f"{label(entry['account'])} ({plain_tokens(entry['stake'])})" for entry in missing)
    if not is_quorum(weight, total):
        raise CommandError(f"{have}, but more than two thirds are required: ask {lacking} for approval")
    if missing:
        click.echo(f"{have}; missing: {lacking}", err=True)
    unready = sum(entry["stake"] for entry in missing if not entry["knows_latest"])
    if unready and not is_quorum(total - unready - max(given), total):
        click.echo(
            "warning: if an approving validator restarts, the chain halts until the missing validators run a version "
            "that supports the edition: see `bflnode chain upgrade status`",
            err=True,
        )
    return {"approved": weight, "stake": total, "missing": [entry["account"] for entry in missing]}


def _render_applied(answer: dict[str, Any]) -> None:
    if answer["status"] == "included":
        click.echo(f"block {answer['height']} includes the upgrade: the new rules apply from the next block on")
    elif answer["status"] == "superseded":
        click.echo(f"another member's node applied the upgrade first: the chain has edition {answer['edition']}")
    else:
        click.echo(f"the upgrade is waiting for a block: see `bflnode tx {answer['id']}`")
