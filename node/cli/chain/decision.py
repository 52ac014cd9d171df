"""The commands `decision draft`, `add`, `approve`, `apply`, `discard` and `list`."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import member_names
from bflnode.node.cli.console.options import (
    CommandError,
    OwnPath,
    examples,
    local_options,
    reading,
    reading_options,
    require_free,
    require_terminal,
    rpc_url,
)
from bflnode.node.cli.console.output import emit, facts, notify, printable, table
from bflnode.node.cli.console.sending import hand_in, new_option, require_running, sending_options, show_resumed
from bflnode.node.support.formatting import moment, percent, short

from .decision_actions import EQUAL, drafted_actions
from .joint_approval import find_admissions, grouped_codes, resolved_warnings, show_outcomes
from .sent_decision import (
    AlreadyAppliedError,
    address_notes,
    await_outcome,
    find_sent,
    hand_to_node,
    is_code,
    pending_json,
    require_sendable,
    send_approved,
    show_action,
    show_ended,
    show_pending,
    show_sent,
)
from .upgrade import VALID_BLOCKS

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import Action
    from bflnode.node.api.decision_types import Decisions
    from bflnode.node.chain.decision_file import DecisionFile
    from bflnode.node.config.home import Home
    from bflnode.node.membership.decisions.unconfirmed_draft import UnconfirmedDraft

FILE = OwnPath(dir_okay=False)


@click.group(
    epilog=examples(
        "bflnode decision draft --add-validator west --send",
        "bflnode decision approve 3a47",
        "bflnode decision draft --add-member west 3fa9… equal -o west.json",
        "bflnode decision approve west.json -o north.json",
        "bflnode decision apply north.json south.json east.json",
        "bflnode decision list",
    )
)
def decision() -> None:
    """Change members, validators and keys, grant tokens and stop tasks.

    One member drafts a decision with --send, and it applies once more than two thirds of the members have approved
    it. `decision list` shows the pending ones. Members can also exchange files, and run `decision apply`.

    A chain without named validators counts stake instead, until a decision with --member-votes. Decisions need
    edition 4: see `bflnode chain upgrade`.
    """


@decision.command(
    epilog=examples(
        "bflnode decision draft --add-member west 3fa9… equal -o west.json",
        "bflnode decision draft --add-member pharma 77c1… 0 --no-vote --grant pharma 500 --retire-admission -o a.json",
        "bflnode decision draft --add-validator west --remove-validator south --send",
        "bflnode decision draft --replace-key south 90be… -o key.json",
        "bflnode decision draft --remove east --stop-task 7 -o east.json",
    )
)
@click.option(
    "--add-member",
    nargs=3,
    multiple=True,
    metavar="NAME ACCOUNT STAKE",
    help=f"Add a member, or change a member's stake. STAKE is in tokens; `{EQUAL}` matches the other validators, and 0 "
    "makes a member that does not validate.",
)
@click.option("--no-vote", is_flag=True, help="Give the new members of --add-member no vote; their STAKE must be 0.")
@click.option("--add-validator", multiple=True, metavar="MEMBER", help="Give a member the other validators' stake.")
@click.option(
    "--remove-validator",
    multiple=True,
    metavar="MEMBER",
    help="Unbond a validator's stake. It stays a member, and keeps its vote unless the chain votes by stake.",
)
@click.option("--remove-vote", multiple=True, metavar="MEMBER", help="End the vote of a member that has no stake.")
@click.option("--member-votes", is_flag=True, help="End voting by stake: each member has one vote. Needs edition 5.")
@click.option("--remove", multiple=True, metavar="MEMBER", help="Remove a member permanently; it loses its tokens.")
@click.option(
    "--replace-key",
    nargs=2,
    multiple=True,
    metavar="MEMBER NEW_ACCOUNT",
    help="Replace a lost or leaked key by one from `bflnode keys new`. For a lost home, see `invite --replace`.",
)
@click.option("--grant", nargs=2, multiple=True, metavar="MEMBER TOKENS", help="Grant tokens; bonding must be closed.")
@click.option("--stop-task", multiple=True, metavar="TASK", help="Cancel the task with this number, name or id.")
@click.option("--retire-admission", is_flag=True, help="End admission credentials and `validator bond` permanently.")
@click.option(
    "--valid-blocks",
    default=VALID_BLOCKS,
    show_default=True,
    type=click.IntRange(1, 10**12),
    metavar="N",
    help="Number of further blocks for which the draft is valid.",
)
@click.option("--send", is_flag=True, help="Sign the draft, and have this node send it to the other members.")
@click.option("--yes", is_flag=True, help="With --send, do not ask for confirmation at a terminal.")
@click.option("-o", "--output", "--out", "out", type=FILE, help="Write the draft to this file.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@new_option
@reading_options
def draft(out: Path | None, force: bool, home: "Home", as_json: bool, is_new: bool = False, **given: Any) -> None:
    """Draft a decision for the members to approve.

    All actions apply together, or none. On a chain that votes by stake, at most one may change a stake. MEMBER is a
    name, an account id or a prefix of one. If another decision applies first, a draft file becomes invalid, and
    a sent draft is drafted again for new approvals. From edition 7 on, admissions do not void each other.
    """
    from bflnode.consensus.chain.transaction import MAX_ACTIONS, Decide
    from bflnode.consensus.codec.types import ChainId
    from bflnode.node.chain.decision_file import DecisionFile
    from bflnode.node.membership.decisions.review import review
    from bflnode.node.membership.decisions.unconfirmed_draft import UnconfirmedDraft

    if out is None and not given.get("send"):
        raise click.UsageError("give --send to send the draft to the members, or --output FILE to write it to a file.")
    if is_new and not given.get("send"):
        raise click.UsageError("--new needs --send.")
    if given.get("send") and rpc_url():
        raise click.UsageError("--send signs with a home's key: give --home instead of --rpc.")
    if out is not None:
        require_free(out, force)
    asks, attempt = sys.stdin.isatty() and not given.get("yes"), None
    if given.get("send"):
        omitted = ("send", "yes", *["valid_blocks"] * (given["valid_blocks"] == VALID_BLOCKS))
        arguments = {key: value for key, value in given.items() if value and key not in omitted}
        with reading(home) as reader:
            attempt = UnconfirmedDraft(home, reader.decisions(), arguments, is_new=is_new)
        if _resume(home, attempt, out, asks=asks, as_json=as_json):
            return
    with reading(home) as reader:
        chain = reader.decisions()
        actions = tuple(drafted_actions(reader, chain, member_names(home, chain), given))
        if not 1 <= len(actions) <= MAX_ACTIONS:
            raise click.UsageError(f"give 1 to {MAX_ACTIONS} actions, such as --add-member or --remove.")
        body = Decide(len(chain["decisions"]) + 1, chain["height"] + given["valid_blocks"], actions)
        file = DecisionFile(ChainId(bytes.fromhex(chain["chain_id"])), body)
        if is_new:
            _require_no_equal_pending(home, file)
        answer = review(reader, home, file)
        if given.get("no_vote") and _forgets_no_vote(chain, actions):
            answer["effects"].append(
                "WARNING: before edition 6, the chain does not record --no-vote. A later decision with --member-votes "
                "gives the member a vote, unless it also has --remove-vote."
            )
    if out is None or given.get("send"):
        _sign_and_send(home, file, out, asks=asks, as_json=as_json, attempt=attempt)
        return
    _write(out, file)
    emit(answer | {"file": str(out)}, as_json, _show)
    if not as_json:
        voter = "member" if chain["has_member_votes"] else "validator"
        click.echo(f"wrote {out}: each {voter} runs `bflnode decision approve {out.name} -o ITS-NAME.json`")


def _resume(home: "Home", attempt: "UnconfirmedDraft", out: Path | None, *, asks: bool, as_json: bool) -> bool:
    """Finish the decision that an equal command has sent without a confirmation; False if there is none."""
    if (file := attempt.earlier()) is None:
        return False
    notify(f"an earlier command sent this as decision {file.code} and got no confirmation: resuming it")
    if (outcome := attempt.outcome(file)) is None:
        _sign_and_send(home, file, out, asks=asks, as_json=as_json, attempt=attempt)
        return True
    if out is not None:
        _write(out, file)
    emit(outcome, as_json, _show_outcome)
    attempt.clear()
    return True


def _require_no_equal_pending(home: "Home", file: "DecisionFile") -> None:
    """Nodes end a pending draft once an equal one is applied, so two of them would take effect only once."""
    from bflnode.node.membership.decisions.sent import SentDecisions, includes_actions

    for sent in SentDecisions(home).of_chain(file.chain_id):
        if sent.is_listed and includes_actions(sent.file.decision.actions, file.decision.actions):
            raise CommandError(
                f"the equal decision {sent.file.code} is still pending, and only one of the two would apply: repeat "
                "this command once `bflnode decision list` shows it as applied"
            )


def _show_outcome(answer: dict[str, Any]) -> None:
    (_show_applied if answer["status"] == "included" else show_sent)(answer)
    show_resumed(answer, "decision")


def _forgets_no_vote(chain: "Decisions", actions: tuple["Action", ...]) -> bool:
    from bflnode.consensus.chain.transaction import ActionKind

    kinds = {action.kind for action in actions}
    return not chain["has_member_votes"] and kinds.isdisjoint({ActionKind.REMOVE_VOTE, ActionKind.MEMBER_VOTES})


def _show(answer: dict[str, Any], *, err: bool = False, title: str = "") -> None:
    title = title or f"Decision {answer['number']}"
    for line in (
        f"{title} on chain {short(answer['chain_id'])}, valid up to block {answer['last_height']}:",
        *(f"  {number}. {text}" for number, text in enumerate(answer["summary"], 1)),
        *answer["effects"],
        f"Code {answer['code']}: confirm it with the author, and any new key with its owner, by phone.",
    ):
        click.echo(printable(line), err=err)


def _write(path: Path, file: "DecisionFile") -> None:
    from bflnode.consensus.codec.record_json import format_record
    from bflnode.storage.durable import write_durably

    try:
        write_durably(path, format_record(file).encode())
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}: choose another path") from error


@decision.command(epilog=examples("bflnode decision add west.json", "bflnode decision add approvals/*.json --json"))
@click.argument("files", nargs=-1, required=True, type=FILE)
@local_options
def add(files: tuple[Path, ...], home: "Home", as_json: bool) -> None:
    """Put a decision on this node's dashboard, for a steward to sign.

    FILES are copies of one decision; their approvals are combined. The command signs and sends nothing.
    """
    from bflnode.node.chain.decision_file import read_decision
    from bflnode.node.membership.decisions.pending import decision_key
    from bflnode.node.membership.decisions.review import described, upload
    from bflnode.node.queries.awaiting_owner import decision_path

    file = read_decision(files, home.require().load_genesis().chain_id)
    with reading(home) as reader:
        file = upload(reader, home, file)
    answer = described(file) | {"page": decision_path(decision_key(file))}
    text = f"decision {file.decision.number} with code {file.code} is pending on the dashboard, at {answer['page']}"
    text += ": open it with `bflnode page`"
    emit(answer, as_json, lambda _: click.echo(text))


@decision.command(
    epilog=examples(
        "bflnode decision approve 3a47",
        "bflnode decision approve 3a47 90be c2d1",
        "bflnode decision approve west.json -o north.json",
        "bflnode decision approve west.json --yes --json",
    )
)
@click.argument("path", metavar="ID|FILE", type=FILE)
@click.argument("more", metavar="[ID]...", nargs=-1)
@click.option(
    "-o",
    "--output",
    "--out",
    "out",
    type=FILE,
    help="Where to write the approved copy; default: add the approval to FILE.",
)
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option("--yes", is_flag=True, help="Sign without asking.")
@local_options
def approve(
    path: Path, out: Path | None, force: bool, yes: bool, home: "Home", as_json: bool, more: tuple[str, ...] = ()
) -> None:
    """Show a decision in plain words, and sign it.

    ID is the start of a pending decision's code, from `decision list`. This node sends the signature to the other
    members, and the decision applies once it has enough. Several IDs admit several sites with one approval. FILE is a
    draft that a member gave you.

    An approval cannot be withdrawn. If the decision gives stake to this home's new key, that key signs too, as a
    promise to run its node.
    """
    from bflnode.node.chain.decision_file import read_decision
    from bflnode.node.membership.decisions.pending import update_pending
    from bflnode.node.membership.decisions.review import described

    if out is not None:
        require_free(out, force)
    codes = grouped_codes(home.require(), (str(path), *more)) if more else [str(path)]
    if len(codes) > 1:
        if out is not None:
            raise click.UsageError("--output writes one decision: give one ID.")
        _admit_together(home, codes, asks=not yes, as_json=as_json)
        return
    if more or (not path.is_file() and is_code(str(path))):
        try:
            sent = find_sent(home.require(), codes[0])
        except AlreadyAppliedError as error:
            text = error.message
            emit({**error.applied, "status": "included"}, as_json, lambda _: click.echo(text))
            return
        if sent.ending:
            show_ended(sent, as_json)
        else:
            _sign_and_send(home, sent.file, out, asks=not yes, as_json=as_json)
        return
    file = read_decision([path], home.require().load_genesis().chain_id)
    file, effects = _review_and_sign(home, file, asks=not yes, as_json=as_json)
    _write(out or path, file)
    update_pending(home, file)
    answer = described(file) | {"effects": effects, "file": str(out or path)}
    done = f"wrote {out or path}: send it to the member who runs `bflnode decision apply`"
    emit(answer, as_json, lambda _: click.echo(done))


def _admit_together(home: "Home", codes: list[str], *, asks: bool, as_json: bool) -> None:
    """The node gets all signatures at once, so that the first newcomer's vote is not needed for the others."""
    from bflnode.node.membership.decisions.review import sign

    files, outcomes = find_admissions(home, codes)
    for file in files:
        require_sendable(home, file)
    reviews = [_review(home, file) for file in files]
    omitted = resolved_warnings(home, files)
    for position, (answer, _) in enumerate(reviews, 1):
        answer["effects"] = [effect for effect in answer["effects"] if effect not in omitted]
        omitted.update(effect for effect in answer["effects"] if effect.startswith("WARNING"))
        _show(answer, err=as_json, title=f"Admission {position} of {len(reviews)}")
    if asks and files:
        _confirm("Sign all these admissions?")
    signed = [sign(home, file, keys) for file, (_, keys) in zip(files, reviews, strict=True)]
    hand_to_node(home, signed, is_join_request=True)
    for file, (answer, _) in zip(signed, reviews, strict=True):
        outcomes.append(await_outcome(home, file) | {"effects": answer["effects"]})
    status = "included" if all(one["status"] == "included" for one in outcomes) else "pending"
    emit({"status": status, "decisions": outcomes}, as_json, show_outcomes)


def _sign_and_send(
    home: "Home",
    file: "DecisionFile",
    out: Path | None,
    *,
    asks: bool,
    as_json: bool,
    attempt: "UnconfirmedDraft | None" = None,
) -> None:
    """A decision that has enough approvals and no block yet stays in `attempt`."""
    require_sendable(home, file)
    file, effects = _review_and_sign(home, file, asks=asks, as_json=as_json)
    if out is not None:
        _write(out, file)
    if attempt is not None:
        attempt.store(file)
    answer = send_approved(home, file) | {"effects": effects} | (attempt.resumption if attempt else {})
    emit(answer, as_json, _show_outcome)
    if attempt is not None and (answer["status"] == "included" or answer["obstacle"]):
        attempt.clear()


def _review_and_sign(
    home: "Home", file: "DecisionFile", *, asks: bool, as_json: bool
) -> tuple["DecisionFile", list[str]]:
    """The signed decision, and the effects that were shown."""
    from bflnode.node.membership.decisions.review import sign

    answer, keys = _review(home, file)
    _show(answer, err=as_json)
    if asks:
        _confirm("Sign this decision?")
    return sign(home, file, keys), answer["effects"]


def _confirm(question: str) -> None:
    require_terminal("review the decision, then give --yes")
    click.confirm(question, abort=True, err=True)


def _review(home: "Home", file: "DecisionFile") -> tuple[dict[str, Any], list[Path]]:
    """The decision in words, and this home's keys whose signatures count."""
    from bflnode.node.membership.decisions.review import (
        consortium_after_arrival,
        described,
        has_vote,
        named_summary,
        review,
        seated_keys,
    )

    keys = seated_keys(home, file)
    answer = described(file) | {"effects": ["Start this node as soon as the decision is applied."]}
    lacking = "stake"
    if home.account_key_file.exists():
        with reading(home) as reader:
            chain = reader.decisions() if keys else consortium_after_arrival(reader, home)
            lacking = "vote" if chain["has_member_votes"] else "stake"
            if has_vote(home, chain):
                answer = review(reader, home, file) | {"summary": named_summary(home, chain, file)}
                answer["effects"] += address_notes(home, file)
                keys.append(home.account_key_file)
    if not keys:
        raise CommandError(
            f"this account has no {lacking}, so its approval does not count: see `bflnode decision list`"
        )
    return answer, keys


@decision.command(epilog=examples("bflnode decision discard 3a47", "bflnode decision discard 3a47 --json"))
@click.argument("code", metavar="ID")
@local_options
def discard(code: str, home: "Home", as_json: bool) -> None:
    """Remove a pending decision from this member's list.

    ID is the start of its code, from `decision list`. Signatures that were sent stay valid, and other members can still
    approve the decision. A join request that nobody has signed is declined; `invite NAME --revoke` ends a signed one.
    """
    from bflnode.node.membership.decisions.pending import discard_decision
    from bflnode.node.membership.decisions.review import described, record_action
    from bflnode.node.privacy.ledger import Event

    sent = find_sent(home.require(), code)
    if sent.ending:
        raise CommandError(f"decision {code} is no longer pending: {sent.ending}")
    discard_decision(home, sent.file)
    record_action(home, Event.DISCARDED, sent.file)
    emit(described(sent.file), as_json, lambda _: click.echo(f"discarded {sent.file.code}; signatures stay valid"))


@decision.command(
    epilog=examples(
        "bflnode decision apply north.json south.json east.json", "bflnode decision apply approvals/*.json --json"
    )
)
@click.argument("files", nargs=-1, required=True, type=FILE)
@sending_options
def apply(files: tuple[Path, ...], wait: bool, home: "Home", as_json: bool) -> None:
    """Combine the approvals of a decision and submit it.

    Prints the new trust anchor for light clients and state sync. Repeating the command never applies a decision twice.
    """
    from bflnode.consensus.chain.transaction import sign_transaction
    from bflnode.node.api.errors import RpcError
    from bflnode.node.chain.decision_file import read_decision
    from bflnode.node.config.home import HomeError
    from bflnode.node.membership.decisions.review import applied_as, described, next_steps, record_action, review
    from bflnode.node.privacy.ledger import Event

    file = read_decision(files, home.require().load_genesis().chain_id)

    def applied() -> dict[str, Any]:
        if (one := applied_as(reader.decisions(), file)) is None:
            return {}
        block = {"number": one["number"], "height": one["height"], "trust": one["trust"]}
        return {"id": one["transaction"], "status": "included", **block}

    with reading(home) as reader:
        require_running(reader, home)
        try:
            if obstacle := review(reader, home, file)["obstacle"]:
                raise CommandError(printable(obstacle))
            record_action(home, Event.SUBMITTED, file)
            sent = hand_in(reader, sign_transaction(home.load_account_key(), file.chain_id, file.decision), wait=wait)
            answer = applied() or {**sent, "height": None, "trust": None}
        except CommandError, HomeError, RpcError:
            if not (answer := applied()):  # an earlier call, or another member, may have applied it
                raise
    emit(described(file) | answer | {"next_steps": [*next_steps(home, file)]}, as_json, _show_applied)


def _show_applied(answer: dict[str, Any]) -> None:
    if answer["status"] != "included":
        click.echo(f"decision {answer['number']} is waiting for a block: see `bflnode decision list`")
        return
    click.echo(f"decision {answer['number']} was applied in block {answer['height']}")
    facts([("trust anchor", answer["trust"]), *(("next step", step) for step in answer["next_steps"])])
    click.echo("Use this anchor for `proof check --trust` and state sync: under older ones, retired keys still count.")


@decision.command("list", epilog=examples("bflnode decision list", "bflnode decision list --json"))
@reading_options
def list_decisions(home: "Home", as_json: bool) -> None:
    """List the members, and the applied and pending decisions."""
    from bflnode.node.membership.decisions.lapsed_requests import lapsed_requests

    with reading(home) as reader:
        chain = reader.decisions()
        peers = reader.net_info()["peers"] if reader.is_running and not rpc_url() else []
    lapsed = [] if rpc_url() else list(lapsed_requests(home, chain, member_names(home, chain)))
    pending = [] if rpc_url() else pending_json(home, chain, {peer["account"] for peer in peers})
    emit(
        {**chain, "pending": pending, "lapsed": lapsed}, as_json, lambda _: _show_list(chain, member_names(home, chain))
    )
    if not as_json:
        facts(("not admitted", with_home(text)) for text in lapsed)
        show_pending(pending)


def _show_list(chain: "Decisions", names: dict[str, str]) -> None:
    from bflnode.node.membership.decisions.review import is_awaited
    from bflnode.node.support.formatting import plain_tokens

    named, total = {account: name for name, account in names.items()}, sum(one["votes"] for one in chain["members"])
    table(
        ["member", "account id", "stake", "vote"],
        [
            (
                named.get(one["account"]),
                short(one["account"]),
                plain_tokens(one["stake"]),
                "once it is healthy" if is_awaited(one) else percent(one["votes"] / total),
            )
            for one in chain["members"]
        ],
    )
    for one in chain["decisions"]:
        click.echo(f"Decision {one['number']}, block {one['height']}, {moment(one['time_ms'])}:")
        for text in one["summary"]:
            show_action(text)
    bonding = "closed: only decisions change the validators" if chain["is_bonding_closed"] else "open"
    facts(
        [
            ("decisions", len(chain["decisions"]) if chain["is_supported"] else "need `bflnode chain upgrade`"),
            ("voting", f"one vote for each of {total} members" if chain["has_member_votes"] else "by stake"),
            ("admission", chain["admission_obstacle"] or "credentials open accounts"),
            ("bonding", "retired" if chain["is_retired"] else bonding),
            ("tokens", f"{plain_tokens(chain['pool'])} in the pool, {plain_tokens(chain['minted'])} minted"),
            *(("trust anchor", one["earliest_trust"]) for one in chain["decisions"][-1:]),
        ]
    )
