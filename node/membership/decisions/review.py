"""Reviews and signs governance decisions. Functions raise `HomeError` with the cause and the next step."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.transaction import ActionKind
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.governance.votes import gives_vote
from bflnode.node.api.decision_types import Decision, Decisions, Member
from bflnode.node.api.methods import NodeApi
from bflnode.node.chain.decision_file import DecisionFile, describe
from bflnode.node.config.account_labels import with_names
from bflnode.node.config.account_names import ChainNames, Names, namesakes, stored_chain_names
from bflnode.node.config.home import Home, HomeError, read_account, read_account_key
from bflnode.node.config.settings import load_configuration
from bflnode.node.privacy.ledger import Event, LedgerEntry, PrivacyLedger
from bflnode.node.signer.rotation import next_key_file
from bflnode.node.support.formatting import short
from bflnode.node.support.wait_notices import long_step, print_to_stderr

from .lapsed_requests import lapse_steps, lapse_warnings
from .pending import store_decision
from .sent import REVOKED, SentDecisions, includes_actions

OWN_VOTE_S = 20.0
"""How long a command waits for a new member's node to accept its vote, which may take a second attempt."""

POLL_S = 0.2


def is_awaited(member: Member) -> bool:
    """Whether a member's vote begins only once its node has caught up."""
    return member.get("offer") is not None and not member["votes"]


def consortium_after_arrival(reader: NodeApi, home: Home) -> Decisions:
    """The members and decisions, once this home's node has accepted any vote that it was offered."""
    own, deadline_s = account_text(home.load_account()), time.monotonic() + OWN_VOTE_S
    with long_step(print_to_stderr, "waiting for this node to catch up and accept its vote"):
        while True:
            chain = reader.decisions()
            if not any(one["account"] == own and is_awaited(one) for one in chain["members"]):
                return chain
            is_running = reader.status()["running"]
            if not is_running or time.monotonic() > deadline_s:
                remedy = "see `bflnode health`" if is_running else home.how_to_start
                raise HomeError(f"this member's vote begins once its node has caught up: {remedy}")
            time.sleep(POLL_S)


def applied_as(chain: Decisions, file: DecisionFile) -> Decision | None:
    """The applied decision of a draft. An admission may have applied under a later number."""
    content = (file.decision.number, [record_to_json(action) for action in file.decision.actions])
    for one in chain["decisions"]:
        if one.get("code") == file.code or (one["number"], one["actions"]) == content:
            return one
    return None


def member_names(home: Home, chain: Decisions) -> dict[str, str]:
    """The current account of each name. The owner's names.toml takes precedence over names from decisions."""
    members = chain["members"]
    decided = {one["name"]: one["account"] for one in members if one["name"]}
    lineages = [[one["account"], *one["earlier_keys"]] for one in members]
    shared = ChainNames(accounts=decided | stored_chain_names(home).accounts, lineages=lineages)
    current = {one["account"] for one in members}
    names = shared.merged(Names(home.names_file).accounts())
    return decided | {name: account for name, account in names.items() if account in current}


def returning_name_warnings(home: Home, chain: Decisions, name: str) -> list[str]:
    """The consequence of admitting a site under the name of a removed member; empty for any other name."""
    holders = stored_chain_names(home).accounts
    if not any(holders[taken] in chain["removed"] for taken in namesakes(name, holders)):
        return []
    return [
        f"a removed member was named {name}, so the new home starts on hold, and counts that member's spent privacy "
        "budget as its own. If this is another organisation, give it another name"
    ]


def described(file: DecisionFile) -> dict[str, Any]:
    """The signed fields of a decision, its actions in words, and its approvers."""
    body = file.decision
    return {
        "chain_id": file.chain_id.hex(),
        "number": body.number,
        "last_height": body.last_height,
        "code": file.code,
        "summary": [describe(action, body.actions) for action in body.actions],
        "approvers": [account_text(approval.account) for approval in body.approvals],
    }


def named_summary(home: Home, chain: Decisions, file: DecisionFile) -> list[str]:
    """The actions in words, with the names of members. Other accounts keep their whole ids."""
    summary = [describe(action, file.decision.actions) for action in file.decision.actions]
    for name, account in member_names(home, chain).items():
        summary = [text.replace(f"account {account}", f"{name} (account {short(account)})") for text in summary]
    return summary


def review(reader: NodeApi, home: Home, file: DecisionFile) -> dict[str, Any]:
    """The decision in words, with its effects on the reader's chain; raises `HomeError` if it is invalid."""
    if SentDecisions(home).is_revoked(file):
        raise HomeError(f"decision {file.code} has ended, because {REVOKED}: the site needs a new one to join")
    checked, chain = reader.check_decision(file.decision.to_bytes().hex()), reader.decisions()
    names = member_names(home, chain)
    labels = {f"{name} ({short(account)})": account for name, account in names.items()}
    if checked["fault"]:
        hint = "" if reader.status()["running"] else "; this node is stopped, so its chain may be out of date"
        raise HomeError(f"the decision is not valid: {with_names(checked['fault'], labels)}{hint}")
    effects = [with_names(effect, labels) for effect in checked["effects"]]
    effects += [
        f"WARNING: the member known here as {name!r} has another account, {short(names[name])}."
        for action in file.decision.actions
        for name in namesakes(action.name, names)
        if names[name] != account_text(action.account)
    ]
    for action in file.decision.actions:
        effects += [f"WARNING: {text}." for text in returning_name_warnings(home, chain, action.name)]
    sent = SentDecisions(home).copy_of(file)
    if sent is not None and sent.codes[0] != file.code:
        effects.append(f"Drafted again, because another decision applied first. Its first code was {sent.codes[0]}.")
    if _includes_join_request(home, file):
        effects += _early_vote_warnings(reader, file)
    effects += lapse_warnings(home, file)
    obstacle = checked["obstacle"] and with_names(checked["obstacle"], labels)
    volatile = {with_names(effect, labels) for effect in checked.get("volatile_effects", ())}
    lasting = [effect for effect in effects if effect not in volatile]
    return described(file) | {"effects": effects, "lasting_effects": lasting, "obstacle": obstacle}


def _includes_join_request(home: Home, file: DecisionFile) -> bool:
    requests = (sent.file for sent in SentDecisions(home).of_chain(file.chain_id) if sent.is_join_request)
    return any(includes_actions(file.decision.actions, request.decision.actions) for request in requests)


def _early_vote_warnings(reader: NodeApi, file: DecisionFile) -> Iterator[str]:
    """Before edition 7, the key of an abandoned join request gets a vote that nobody can cast."""
    if rules_of(reader.edition()["edition"]).votes_on_arrival or not reader.decisions()["has_member_votes"]:
        return
    peers = {peer["account"] for peer in reader.net_info()["peers"]} if reader.status()["running"] else set()
    for action in filter(gives_vote, file.decision.actions):
        account = account_text(action.account)
        state = "is connected" if account in peers else "is NOT connected"
        yield (
            f"WARNING: before edition 7, the vote of {short(account)} counts even if its node never arrives, which can "
            f"block all decisions. That node {state} to this one. Approve only while it runs, or first run "
            "`bflnode chain upgrade` and invite the site again."
        )


def add_pending(reader: NodeApi, home: Home, file: DecisionFile) -> DecisionFile:
    """Make a valid decision pending at this member, and return it with all approvals that are here."""
    chain = reader.decisions()
    if file.chain_id.hex() != chain["chain_id"]:
        chains = f"chain {short(file.chain_id.hex())}, not {short(chain['chain_id'])}"
        raise HomeError(f"the decision is for {chains}: check the file")
    review(reader, home, file)
    return store_decision(home, chain, file)


def upload(reader: NodeApi, home: Home, file: DecisionFile) -> DecisionFile:
    """`add_pending` for a file that a user brings, which the audit report records."""
    file = add_pending(reader, home, file)
    record_action(home, Event.UPLOADED, file)
    return file


def seated_keys(home: Home, file: DecisionFile) -> list[Path]:
    """This home's keys that the decision gives stake. They sign too, as a promise to run their node."""
    actions = file.decision.actions
    seated = {one.account for one in actions if one.kind is ActionKind.ADD_MEMBER and one.amount}
    seated |= {action.heir for action in actions}
    return [key for key in (home.account_key_file, next_key_file(home)) if key.exists() and read_account(key) in seated]


def equal_stake(chain: Decisions, account: str = "") -> int:
    """The median of the stakes of all validators but `account`, weighted by stake."""
    stakes = sorted(one["stake"] for one in chain["members"] if one["stake"] and one["account"] != account)
    if not stakes:
        raise HomeError("there is no other validator for `equal` to match: give the stake in tokens")
    return next(stake for count, stake in enumerate(stakes, 1) if 2 * sum(stakes[:count]) >= sum(stakes))


def has_vote(home: Home, chain: Decisions) -> bool:
    """Whether the approval of this home's account counts."""
    own = account_text(home.load_account())
    return any(one["account"] == own and one["votes"] for one in chain["members"])


def sign(home: Home, file: DecisionFile, keys: list[Path]) -> DecisionFile:
    """Sign with these keys, and record that for the audit report."""
    for key in dict.fromkeys(keys):
        file = file.approved_by(read_account_key(key))
    record_action(home, Event.SIGNED, file)
    return file


def record_action(home: Home, event: Event, file: DecisionFile) -> None:
    """Record for the audit report what the current user does with a decision."""
    ledger = PrivacyLedger(home.privacy_ledger)
    with ledger.locked():
        ledger.append(LedgerEntry(event=event, note=f"decision {file.decision.number} with code {file.code}"))


def next_steps(home: Home, file: DecisionFile) -> Iterator[str]:
    """The work that is left for operators once a decision is applied."""
    sent = SentDecisions(home).copy_of(file)
    is_invited = sent is not None and sent.is_join_request
    needs_key = bool(load_configuration(home).p2p.private_key_file) and not is_invited
    for action in file.decision.actions:
        account = account_text(action.account)
        if action.kind is ActionKind.ADD_MEMBER and action.name and needs_key:
            yield f"if {action.name} is new, send it the pre-shared key: `bflnode keys admit --out FILE {account}`"
        elif action.kind is ActionKind.REPLACE_KEY:
            if not is_invited:
                yield f"the owner of {short(account)} stops its node, runs `bflnode keys switch`, and starts it again"
            yield f"update dataset policies and settings that name {short(account)} as a requester or peer"
    yield from lapse_steps(home, file)
