"""The parts of the `decision` commands that find, send and show decisions which travel between nodes."""

import re
import time
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import CommandError, reading
from bflnode.node.cli.console.output import emit, notify, printable
from bflnode.node.support.formatting import hex_digits, short
from bflnode.node.support.wait_notices import long_step

if TYPE_CHECKING:
    from bflnode.node.api.decision_types import Decision, Decisions
    from bflnode.node.chain.decision_file import DecisionFile
    from bflnode.node.config.home import Home
    from bflnode.node.membership.decisions.sent import SentDecision

ARRIVAL_S = 8.0
"""How long a running node gets to receive or redraft a decision that the user names."""

POLL_S = 0.2

OTHERS_RUN = "the other members run"


class AlreadyAppliedError(CommandError):
    """A decision applied before its draft reached this node."""

    def __init__(self, applied: "Decision") -> None:
        super().__init__(f"decision {applied['number']} has been applied, and needs no further approval")
        self.applied = applied


def is_code(text: str) -> bool:
    """Whether a text can be the start of a decision's code."""
    return re.fullmatch(r"[0-9a-f]{1,16}", hex_digits(text).replace(" ", "")) is not None


def find_sent(home: "Home", code: str) -> "SentDecision":
    """The decision of which any draft has a code with this start; raises `CommandError`."""
    from bflnode.node.membership.decisions.pending import is_superseded
    from bflnode.node.membership.decisions.sent import MIN_CODE_DIGITS

    digits, deadline_s = hex_digits(code).replace(" ", ""), time.monotonic() + ARRIVAL_S
    if not is_code(code) or len(digits) < MIN_CODE_DIGITS:
        raise CommandError(f"an ID is at least {MIN_CODE_DIGITS} digits of a code: see `bflnode decision list`")
    with reading(home) as reader:
        while True:
            chain = reader.decisions()
            found = _matching(home, chain, digits)
            is_current = any(one.ending or not is_superseded(chain, one.file) for one in found)
            if not found and (applied := _applied_with_code(chain, digits)):
                raise AlreadyAppliedError(applied)
            if is_current or not reader.is_running or time.monotonic() > deadline_s:
                break
            time.sleep(POLL_S)
        if not found:
            remedy = "see `bflnode decision list`; a join request is only at the inviting member until that approves"
            raise CommandError(
                f"no decision {code} has reached this node: {remedy if reader.is_running else home.how_to_start}"
            )
    if len(found) > 1:
        codes = ", ".join(one.file.code.replace(" ", "") for one in found)
        raise CommandError(f"{code} matches several decisions: confirm the whole code, and give one of {codes}")
    return found[0]


def _applied_with_code(chain: "Decisions", digits: str) -> "Decision | None":
    found = (one for one in chain["decisions"] if (one["code"] or "").replace(" ", "").startswith(digits))
    return next(found, None)


def _matching(home: "Home", chain: "Decisions", digits: str) -> list["SentDecision"]:
    """Sent decisions, and uploaded files as they would be once this member sends them."""
    from bflnode.consensus.codec.types import ChainId
    from bflnode.node.membership.decisions.pending import stored_decisions
    from bflnode.node.membership.decisions.sent import SentDecision, SentDecisions, sent_key

    known = {one.key: one for one in SentDecisions(home).of_chain(ChainId(bytes.fromhex(chain["chain_id"])))}
    for file in stored_decisions(home, chain).files:
        unsent = SentDecision(file, file.decision.number, home.load_account())
        known[sent_key(file)] = known.get(sent_key(file), unsent).merged(file)
    return [one for one in known.values() if any(code.replace(" ", "").startswith(digits) for code in one.codes)]


def require_sendable(home: "Home", file: "DecisionFile") -> None:
    """Refuse, before anything is signed, a new decision that other nodes would not take."""
    from bflnode.node.membership.decisions.review import consortium_after_arrival, has_vote
    from bflnode.node.membership.decisions.sent import MAX_PER_SPONSOR, SentDecisions

    store = SentDecisions(home)
    if store.copy_of(file):
        return
    with reading(home) as reader:
        if not has_vote(home, consortium_after_arrival(reader, home)):
            raise CommandError("only a member with a vote can send a decision: give one the file from --output")
    if not store.has_room(file.chain_id, home.load_account()):
        raise CommandError(f"this member has {MAX_PER_SPONSOR} pending decisions: see `bflnode decision discard`")


def hand_to_node(home: "Home", files: Sequence["DecisionFile"], *, is_join_request: bool = False) -> None:
    """Store signed decisions in the folder from which the node sends them."""
    from bflnode.node.membership.decisions.sent import SentDecision, SentDecisions

    decisions = [SentDecision(file, file.decision.number, home.load_account(), is_join_request) for file in files]
    if not SentDecisions(home).add_together(decisions):
        raise CommandError("this member has too many pending decisions: see `bflnode decision discard`")


def send_approved(home: "Home", file: "DecisionFile") -> dict[str, Any]:
    """Hand a signed decision to the node, and wait for the outcome if it has enough approvals."""
    hand_to_node(home, [file])
    return await_outcome(home, file)


def await_outcome(home: "Home", file: "DecisionFile") -> dict[str, Any]:
    """The state of a decision that the node has, after waiting for a block if it has enough approvals."""
    from bflnode.node.actions.waiting import WAIT_S, HaltWatch, on_interrupt
    from bflnode.node.config.account_labels import with_names
    from bflnode.node.membership.decisions.review import applied_as, described, member_names, next_steps
    from bflnode.node.membership.decisions.sent import APPLIED, MIN_CODE_DIGITS, SentDecision, SentDecisions

    store, deadline_s = SentDecisions(home), time.monotonic() + WAIT_S
    sent = SentDecision(file, file.decision.number, home.load_account())
    with on_interrupt("The decision may still be applied: see `bflnode decision list`."), reading(home) as reader:
        halt = HaltWatch(reader)
        with long_step(notify, "waiting for a block with the decision", lambda: halt.text):
            while True:
                sent = store.get(sent.key) or sent
                obstacle = reader.check_decision(sent.file.decision.to_bytes().hex())["obstacle"]
                if sent.ending or obstacle or not reader.is_running or time.monotonic() > deadline_s:
                    break
                halt.update()
                time.sleep(POLL_S)
        chain, is_running = reader.decisions(), reader.is_running
    approve = f"`bflnode decision approve {sent.file.code[:MIN_CODE_DIGITS]}`"
    if sent.ending == APPLIED:
        applied = applied_as(chain, sent.file) or chain["decisions"][sent.file.decision.number - 1]
        outcome = {"id": applied["transaction"], "height": applied["height"], "trust": applied["trust"]}
        outcome["number"] = applied["number"]
        return described(sent.file) | outcome | {"status": "included", "next_steps": [*next_steps(home, file)]}
    if sent.ending:
        raise CommandError(f"the decision is no longer pending: {sent.ending}")
    if not sent.file.has_content_of(file):
        raise CommandError(f"another decision applied first, so this one was drafted again: run {approve}")
    steps = [] if is_running else [f"this node sends it once it runs: {home.how_to_start}"]
    if obstacle:
        obstacle = with_names(obstacle, member_names(home, chain))
        steps.append(f"{OTHERS_RUN} {approve}")
    elif is_running:
        steps.append("no block has it yet: see `bflnode health`")
    return described(sent.file) | {"status": "pending", "obstacle": obstacle, "next_steps": steps}


def show_sent(answer: dict[str, Any]) -> None:
    """Print the result of `send_approved` for a decision that is still pending."""
    click.echo(printable(f"signed; {answer['obstacle'] or 'the decision has enough approvals'}"))
    for step in answer["next_steps"]:
        click.echo(printable(f"next: {step}"))


def show_ended(sent: "SentDecision", as_json: bool) -> None:
    """Tell a late approver that a decision was applied; raises `CommandError` if it ended otherwise."""
    from bflnode.node.membership.decisions.review import described
    from bflnode.node.membership.decisions.sent import APPLIED

    if sent.ending != APPLIED:
        raise CommandError(f"decision {sent.file.code} is no longer pending: {sent.ending}")
    text = f"decision {sent.file.code} has been applied, and needs no further approval"
    emit(described(sent.file) | {"status": "included"}, as_json, lambda _: click.echo(text))


def address_notes(home: "Home", file: "DecisionFile") -> list[str]:
    """The results of dialling a decision's newcomers back, which only their inviter has."""
    from bflnode.consensus.chain.transaction import ActionKind
    from bflnode.node.membership.invitations.dial_back import dial_back_result

    actions = file.decision.actions
    newcomers = {one.account: one.name for one in actions if one.name}
    newcomers |= {one.heir: "the new key's node" for one in actions if one.kind is ActionKind.REPLACE_KEY}
    results = ((name, dial_back_result(home, account)) for account, name in newcomers.items())
    return [f"Address of {name}: {result.text}." for name, result in results if result]


def pending_json(home: "Home", chain: "Decisions", connected: Collection[str] = ()) -> list[dict[str, Any]]:
    """The decisions that are pending at this member. `connected` are the accounts of the node's peers."""
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.config.account_labels import with_names
    from bflnode.node.membership.decisions.pending import awaits_signature, only_admits, stored_decisions
    from bflnode.node.membership.decisions.review import described, member_names, named_summary

    names, pending = member_names(home, chain), []
    for file in stored_decisions(home, chain).files:
        entry: dict[str, Any] = described(file) | {
            "summary": named_summary(home, chain, file),
            "is_admission": only_admits(chain, file),
        }
        new_sites = [account_text(action.account) for action in file.decision.actions if action.name]
        entry["is_new_site_connected"] = bool(new_sites) and all(site in connected for site in new_sites)
        entry["addresses"] = address_notes(home, file)
        signed_by = [with_names(account, names) for account in entry["approvers"]]
        pending.append(entry | {"signed_by": signed_by, "awaits_signature": awaits_signature(home, chain, file)})
    return pending


def show_pending(pending: list[dict[str, Any]]) -> None:
    """Print the result of `pending_json`."""
    for one in pending:
        click.echo()
        click.echo(printable(f"Pending, code {one['code']}, signed by {', '.join(one['signed_by']) or 'nobody'}:"))
        for text in (*one["summary"], *one.get("addresses", ())):
            show_action(text)
        if one["awaits_signature"]:
            click.echo(with_home(f"  To review and sign it: `bflnode decision approve {one['code'].split()[0]}`"))
    admissions = [one for one in pending if one["awaits_signature"] and one.get("is_admission")]
    codes = [one["code"].split()[0] for one in admissions if one.get("is_new_site_connected")]
    if len(codes) > 1:
        click.echo()
        click.echo(with_home(f"To admit these sites together: `bflnode decision approve {' '.join(codes)}`"))


def show_action(text: str) -> None:
    """Print an action in a list: wrapped, and with short account ids. `decision approve` shows the whole ones."""
    text = re.sub(r"\b[0-9a-f]{72}\b", lambda found: short(found[0]), printable(text))
    click.echo(click.wrap_text(text, initial_indent="  ", subsequent_indent="    "))
