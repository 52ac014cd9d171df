"""Voting rights for decisions and upgrades.

Founders and members that a decision added have one vote each, whether they validate or not. An account that the
admission key opened has none: the holder of that key could otherwise outvote everybody. A chain whose genesis lists no
members votes by stake until a decision changes that.
"""

from collections.abc import Collection, Mapping, Sequence

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.transaction import Action, ActionKind
from bflnode.consensus.codec.types import AccountId, Amount
from bflnode.consensus.state.membership import DECISIONS, current_key, is_removed, voting_members
from bflnode.consensus.state.tables import STAKES, current_rules, current_validators, stake_of
from bflnode.consensus.state.tree import StateReader

Votes = Mapping[AccountId, int]
"""The weight of each account's approval; an account that is missing has none."""

OFFERS = (ActionKind.OFFER_STAKE, ActionKind.OFFER_VOTE)
"""The actions whose vote, from edition 7 on, begins when the account accepts them."""


def electorate(reader: StateReader) -> dict[AccountId, Amount]:
    """The bonded stake of a chain that votes by stake. Jailed stake counts, so an outage does not shrink it."""
    stakes = STAKES.scan(reader)
    return {AccountId(key): stake.bonded for key, stake in stakes if stake.bonded and not stake.is_tombstoned}


def decision_votes(reader: StateReader) -> Votes:
    """The votes on a decision."""
    members = voting_members(reader)
    return electorate(reader) if members is None else dict.fromkeys(members, 1)


def upgrade_votes(reader: StateReader) -> Votes:
    """The votes on an upgrade. Where stake votes, only that of active validators does."""
    if voting_members(reader) is None:
        return {validator.account: validator.stake for validator in current_validators(reader).validators}
    return decision_votes(reader)


def tally(votes: Votes, approvers: Collection[AccountId]) -> tuple[int, int]:
    """The weight of distinct approvers, and the total weight."""
    return sum(votes.get(account, 0) for account in approvers), sum(votes.values())


def gives_vote(action: Action) -> bool:
    """Whether an action gives or offers its account a vote where members vote. Stake always comes with one."""
    has_stake = action.kind in (ActionKind.ADD_MEMBER, ActionKind.OFFER_STAKE) and action.amount > 0
    return has_stake or action.kind in (ActionKind.GIVE_VOTE, ActionKind.OFFER_VOTE)


def members_after(genesis: Genesis, reader: StateReader, actions: Sequence[Action]) -> tuple[AccountId, ...] | None:
    """The members with a vote after a decision, ascending; None if stake still votes."""
    before = voting_members(reader)
    if before is None and all(action.kind is not ActionKind.MEMBER_VOTES for action in actions):
        return None
    members = _members_so_far(genesis, reader) if before is None else set(before)
    for action in actions:  # no valid decision both adds and removes a key, so their order does not matter
        if action.kind in OFFERS and current_rules(reader).votes_on_arrival:
            continue
        if gives_vote(action):
            members.add(action.account)
        elif action.kind is ActionKind.REMOVE_VOTE:
            members.discard(action.account)
        elif action.kind in (ActionKind.REMOVE_MEMBER, ActionKind.REPLACE_KEY) and action.account in members:
            members.remove(action.account)
            members.update([action.heir] if action.kind is ActionKind.REPLACE_KEY else [])
    return tuple(sorted(members))


def _members_so_far(genesis: Genesis, reader: StateReader) -> set[AccountId]:
    """The current keys of the founders and of the members that decisions added, on a chain that votes by stake."""
    keys = {current_key(reader, validator.account) for validator in genesis.validators}
    for _, decision in DECISIONS.scan(reader):
        for action in sorted(decision.actions, key=lambda action: action.kind):
            if action.kind in (ActionKind.ADD_MEMBER, ActionKind.OFFER_STAKE):
                keys.add(current_key(reader, action.account))
            elif action.kind is ActionKind.REMOVE_VOTE:
                keys.discard(current_key(reader, action.account))
    return {account for account in keys if not is_removed(reader, account)}


def carried_members(
    reader: StateReader, founders: Collection[AccountId], lost: Collection[AccountId] = ()
) -> tuple[AccountId, ...]:
    """The members with a vote on a chain that these validators continue; empty if stake votes.

    A validator that does not continue loses its vote with its stake. Otherwise the lost validators that halted the old
    chain could block every decision of the new one. The same holds for the `lost` members.
    """
    members = (account for account in voting_members(reader) or () if account not in lost)
    return tuple(account for account in members if account in founders or not stake_of(reader, account).bonded)


def can_decide(reader: StateReader, founders: Collection[AccountId], lost: Collection[AccountId] = ()) -> bool:
    """Whether the accounts that would vote after a continuation can already make decisions."""
    voters = founders if voting_members(reader) is None else carried_members(reader, founders, lost)
    return is_quorum(*tally(decision_votes(reader), voters))
