"""Issuing, listing and revoking a member's invitations. Functions raise `HomeError` with the next step."""

import secrets
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.keys import account_text, parse_account
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import AccountId, Hash, Milliseconds
from bflnode.node.api.decision_types import Decisions, Member
from bflnode.node.api.methods import NodeApi
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.config.account_names import namesakes
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.config.testnet_file import owner_homes
from bflnode.node.membership.decisions.record_folder import RecordFolder
from bflnode.node.membership.decisions.review import (
    consortium_after_arrival,
    equal_stake,
    has_vote,
    is_awaited,
    member_names,
)
from bflnode.node.membership.decisions.revocations import revoke_request
from bflnode.node.membership.decisions.sent import MIN_CODE_DIGITS, SentDecisions, includes_actions, sent_key
from bflnode.node.membership.founding.founding_file import is_reachable_testnet
from bflnode.node.p2p.transport.network_key import load_network_key
from bflnode.node.support.clock import now_ms

from .invitation import MAX_ADDRESSES, TOKEN_BYTES, Invitation, Role


@dataclass(frozen=True, slots=True)
class Issued(Record):
    """The inviter's record of an invitation. It holds no secret.

    Attributes:
        account: the first key that used the invitation.
        request: the first draft of the decision, once that key has asked to join.
    """

    role: Role
    expires_ms: Milliseconds
    account: AccountId | None = None
    request: DecisionFile | None = None
    is_revoked: bool = False


def issued_invitations(home: Home) -> RecordFolder[Issued]:
    """The invitations of a home, by `invitation_key`."""
    return RecordFolder(home.invitations, Issued)


def invitation_key(proof: Hash) -> str:
    """The name of an invitation's record. It is a hash, so that a backup of the folder invites nobody."""
    return tagged_hash("invitation-key", proof).hex()


def offered_role(reader: NodeApi, home: Home, name: str, *, is_validator: bool) -> Role:
    """The role of a newcomer, if this member can invite it. It replaces a namesake whose node has never arrived."""
    chain = _inviting_chain(reader, home)
    is_guest = bool(owner_homes(home))
    if is_guest and is_validator:
        raise HomeError(
            "a testnet's validators all belong to its owner: leave out --validator, or found a consortium with "
            "`bflnode found`"
        )
    if is_guest and namesakes(name, ["treasury"]):
        raise HomeError("the account that pays for the testnet's task is named treasury: choose another name")
    names = member_names(home, chain)
    if taken := namesakes(name, names):
        member = next(one for one in chain["members"] if one["account"] == names[taken[0]])
        if _is_owned(home, member["account"]):
            raise HomeError(f"one of the testnet's nodes is named {taken[0]}: choose another name")
        if is_awaited(member) and taken == [name] and is_validator == bool(member["offer"]):
            return inherited_role(reader, home, name)
        raise HomeError(
            f"a member is named {taken[0]} already: choose another name, or if that member has lost its home, run "
            f"`bflnode invite {shlex.quote(taken[0])} --replace`"
        )
    if is_validator and not rules_of(reader.edition()["edition"]).has_stake_offers:
        raise HomeError("--validator needs edition 6: run `bflnode chain upgrade`, or leave the option out")
    stake = equal_stake(chain) if is_validator else 0
    balance = home.load_genesis().parameters.admission_amount  # `found --name` gives the founder the same
    return Role(name, balance, stake, (chain["has_member_votes"] or is_validator) and not is_guest)


def _is_owned(home: Home, account: str) -> bool:
    return any(account_text(owned.load_account()) == account for owned in owner_homes(home))


def inherited_role(reader: NodeApi, home: Home, name: str) -> Role:
    """The role of a member that has lost its home, if the others can decide to replace its key."""
    chain = _inviting_chain(reader, home)
    names = member_names(home, chain)
    found = namesakes(name, names)
    if len(found) != 1:
        raise HomeError(f"--replace needs a member's name, not {name!r}: give one of {', '.join(sorted(names))}")
    name, account = found[0], names[found[0]]
    if account == account_text(home.load_account()):
        raise HomeError(f"{name} is this home: to replace its key, run `bflnode keys new`")
    if _is_owned(home, account):
        raise HomeError(f"{name} is one of the testnet's own nodes: --replace takes the name of a guest")
    member = next(one for one in chain["members"] if one["account"] == account)
    _check_replaceable(chain, names, member, name)
    balance, stake = reader.account(account)["balance"], member["stake"]
    if rules_of(reader.edition()["edition"]).votes_on_arrival:
        stake = member.get("offer") or stake
    return Role(name, balance, stake, member["votes"] > 0 or is_awaited(member), replaces=parse_account(account))


def _check_replaceable(chain: Decisions, names: Mapping[str, str], lost: Member, name: str) -> None:
    """Raise `HomeError` with the way out if the others cannot decide, or cannot make blocks, without a member."""
    others = [one for one in chain["members"] if one is not lost]
    votes, stake = sum(one["votes"] for one in others), sum(one["stake"] for one in others)
    has_votes = is_quorum(votes, votes + lost["votes"])
    if has_votes and is_quorum(stake, stake + lost["stake"]):
        return
    way_out = "found a new network, because a continuation needs more than a third of the stake"
    if 2 * stake > lost["stake"]:
        named = {account: other for other, account in names.items() if "," not in other}
        founders = ",".join(sorted(named.get(one["account"], one["account"]) for one in others if one["stake"]))
        way_out = (
            "continue under a new chain id, which cancels open tasks: each remaining validator stops its node and runs "
            f"`bflnode found --continue --founders {shlex.quote(founders)} --lost {shlex.quote(name)} "
            "-o ITS-NAME.consent`. Repeat this invitation on the new chain"
        )
    raise HomeError(
        f"no decision can pass without the lost key of {name}, as the others hold at most two thirds of the "
        f"{'stake' if has_votes else 'votes'}: {name} must restore a backup, or give a copy of its key to "
        f"`bflnode init --account-key`. Otherwise {way_out}"
    )


def _inviting_chain(reader: NodeApi, home: Home) -> Decisions:
    """The members and decisions, if this member can invite."""
    chain = consortium_after_arrival(reader, home)
    if not chain["is_supported"]:
        raise HomeError("invitations need decisions, which came with edition 4: run `bflnode chain upgrade`")
    if not chain["is_retired"] and home.is_in_testnet():
        raise HomeError(
            "this testnet is for one machine, and needs no invitation: give its folder to `start --join`. For guests "
            "on other machines, create a new one with `bflnode testnet up NEW-FOLDER --address HOST`"
        )
    if not has_vote(home, chain):
        if is_reachable_testnet(home.load_genesis()):
            raise HomeError("only the testnet's owner can invite, with the testnet's folder as --home: ask the owner")
        raise HomeError("only a member with a vote can invite: ask one of those in `bflnode decision list`")
    if not chain["is_retired"]:
        raise HomeError(
            "this network still serves anybody who can connect, even with an expired invitation: first run "
            "`bflnode decision draft --retire-admission --send`. A testnet needs no invitation: give its folder to "
            "`start --join`"
        )
    return chain


def issue(home: Home, role: Role, addresses: list[str], expires_ms: int) -> Invitation:
    """Create and record an invitation."""
    key = load_network_key(home, load_configuration(home))
    invitation = Invitation(
        addresses=tuple(addresses[:MAX_ADDRESSES]),
        chain_id=home.load_genesis().chain_id,
        network_key=None if key is None else Hash(bytes.fromhex(key)),
        token=secrets.token_bytes(TOKEN_BYTES),
    )
    store = issued_invitations(home)
    with store.locked():
        store.save(invitation_key(invitation.proof), Issued(role, expires_ms))
    return invitation


def revoke(home: Home, name: str) -> list[str]:
    """End the invitations of a name, and their join requests. Returns a note for each effect."""
    store, notes = issued_invitations(home), []
    with store.locked():
        named = {key: issued for key, issued in store.all().items() if namesakes(name, [issued.role.name])}
        for key, issued in named.items():
            if not issued.is_revoked:
                store.save(key, replace(issued, is_revoked=True))
                notes.append(f"the earlier invitation of {issued.role.name} no longer works")
    for request in filter(None, (issued.request for issued in named.values())):
        for sent in SentDecisions(home).of_chain(request.chain_id):  # before edition 7, a draft may combine requests
            is_open = sent.is_join_request and not sent.ending
            if is_open and includes_actions(sent.file.decision.actions, request.decision.actions):
                notes += revoke_request(home, sent)
    return notes


def state_of(home: Home, chain: Decisions, issued: Issued) -> str:
    """The progress of an invitation, in words."""
    if issued.account is not None and any(one["account"] == account_text(issued.account) for one in chain["members"]):
        return "admitted"
    if issued.is_revoked:
        return "revoked"
    if issued.request is not None:
        sent = SentDecisions(home).get(sent_key(issued.request))
        return f"decision {sent.file.code[:MIN_CODE_DIGITS]} is pending" if sent and sent.is_listed else "ended"
    if now_ms() > issued.expires_ms:
        return "expired"
    return "unused" if issued.account is None else "terms were read"
