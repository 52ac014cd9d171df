"""The state that decisions keep, and the questions that it answers: who is a member, and who inherits from whom.

    cell/governance            counters, and whether admission and bonding are retired
    cell/members               the accounts with one vote each; absent while stake votes
    decision/<number>          applied decisions
    removed/<account>          removed and replaced keys; their accounts are deleted
    predecessor/<account>      the key that an heir replaced
    offer/<account>            stake that a decision has offered, until it is bonded; 0 offers only a vote

The rules that change this state are in `decisions` and `succession`.
"""

from dataclasses import dataclass
from typing import Annotated

from bflnode.consensus.chain.genesis import MAX_MEMBERS, Genesis
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.chain.transaction import MAX_ACTIONS, Action
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.keys import admission_payload, is_signed, signed_message
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import (
    AccountId,
    Amount,
    AtMost,
    Hash,
    Milliseconds,
    Signature,
    TransactionId,
    Unsigned,
)

from .tables import ACCOUNTS, ADMISSION_POOL, Tokens, current_rules
from .tree import Cell, StateReader, StateView, Table


@dataclass(frozen=True, slots=True)
class Governance(Record):
    """The totals of all decisions so far."""

    decisions: Unsigned = 0
    minted: Amount = 0
    opened: Unsigned = 0
    """Accounts that decisions opened; they use none of the admission key's places."""
    is_retired: bool = False
    """Whether ADMIT and BOND are refused."""
    removed: Unsigned = 0
    has_fixed_validators: bool = False
    """Whether BOND is refused although admission may go on."""


@dataclass(frozen=True, slots=True)
class Members(Record):
    """The accounts with one vote each in decisions and upgrades, ascending."""

    accounts: Annotated[tuple[AccountId, ...], AtMost(MAX_MEMBERS)]


@dataclass(frozen=True, slots=True)
class AppliedDecision(Record):
    """A decision, and the block that applied it."""

    number: Unsigned
    height: Unsigned
    time_ms: Milliseconds
    transaction: TransactionId
    actions: Annotated[tuple[Action, ...], AtMost(MAX_ACTIONS)]
    digest: Hash | None = None
    """The hash of the signed draft, whose number may be lower. Set from edition 7 on, like the next field."""
    is_admission: bool = False


@dataclass(frozen=True, slots=True)
class Removal(Record):
    """The end of a key. Until `liable_until_ms`, evidence against the key slashes its heir."""

    height: Unsigned
    heir: AccountId | None
    liable_until_ms: Milliseconds


@dataclass(frozen=True, slots=True)
class Predecessor(Record):
    """The key that an heir replaced."""

    account: AccountId


GOVERNANCE = Cell(b"cell/governance", Governance)
MEMBERS = Cell(b"cell/members", Members)
DECISIONS = Table(b"decision/", AppliedDecision)
REMOVED = Table(b"removed/", Removal)
PREDECESSORS = Table(b"predecessor/", Predecessor)
STAKE_OFFERS = Table(b"offer/", Tokens)


def governance(reader: StateReader) -> Governance:
    """The totals; all zero before the first decision."""
    return GOVERNANCE.get(reader) or Governance()


def genesis_members(view: StateView, genesis: Genesis) -> None:
    """Put the first votes into a state, and close bonding if the genesis fixes the validators."""
    if genesis.members:
        MEMBERS.put(view, Members(genesis.members))
    for offer in genesis.offers:
        STAKE_OFFERS.put(view, offer.account, Tokens(offer.stake))
    if genesis.has_fixed_validators:
        GOVERNANCE.put(view, replace(governance(view), has_fixed_validators=True))


def voting_members(reader: StateReader) -> tuple[AccountId, ...] | None:
    """The accounts with one vote each; None on a chain that votes by stake."""
    members = MEMBERS.get(reader)
    return None if members is None else members.accounts


def is_bonding_closed(reader: StateReader) -> bool:
    """Whether only a decision can add a validator or raise a stake."""
    totals = governance(reader)
    return totals.is_retired or totals.has_fixed_validators


def is_removed(reader: StateReader, account: AccountId) -> bool:
    """Whether a decision has removed or replaced this key."""
    return REMOVED.get(reader, account) is not None


def current_key(reader: StateReader, account: AccountId) -> AccountId:
    """The last heir of a key, or the key itself. Heirs are always unused keys, so there is no cycle."""
    while (removal := REMOVED.get(reader, account)) is not None and removal.heir is not None:
        account = removal.heir
    return account


def lineage(reader: StateReader, account: AccountId) -> tuple[AccountId, ...]:
    """A key and all keys that it inherits from, newest first."""
    keys = [account]
    while (predecessor := PREDECESSORS.get(reader, keys[-1])) is not None:
        keys.append(predecessor.account)
    return tuple(keys)


def named_sites(reader: StateReader, terms: Terms | None) -> tuple[AccountId, ...]:
    """The present keys of the sites that a task names, removed ones included; empty if any member may register."""
    return () if terms is None else tuple(current_key(reader, site) for site in terms.sites)


def is_left_out(reader: StateReader, terms: Terms | None, account: AccountId) -> bool:
    """Whether a task names its sites, but neither this key nor one that it inherits from."""
    return terms is not None and bool(terms.sites) and set(terms.sites).isdisjoint(lineage(reader, account))


def pool_amount(reader: StateReader) -> Amount:
    """The micro-tokens in the admission pool."""
    pool = ADMISSION_POOL.get(reader)
    assert pool is not None, "every state has an admission pool"
    return pool.amount


def add_to_pool(view: StateView, amount: int) -> None:
    """Add to the admission pool; a negative amount is a withdrawal."""
    ADMISSION_POOL.put(view, Tokens(pool_amount(view) + amount))


def admission_obstacle(genesis: Genesis, reader: StateReader) -> Rejection | None:
    """The reason why no credential opens an account now; None if one does."""
    totals, amount = governance(reader), genesis.parameters.admission_amount
    if totals.is_retired or is_removed(reader, genesis.admission_key):
        return Rejection(Reason.BARRED, fault="a decision has retired the admission key")
    if pool_amount(reader) < amount:
        return Rejection(Reason.POOL_EMPTY, left=pool_amount(reader), needed=amount)
    if amount and current_rules(reader).limits_admissions:  # fees and slashes refill the pool, but add no places
        first = {entry.account for entry in genesis.accounts} | {entry.account for entry in genesis.validators}
        first |= {task.requester for task in genesis.tasks}
        ever = sum(1 for _ in reader.scan(ACCOUNTS.prefix)) + totals.removed
        if ever - len(first) - totals.opened >= genesis.admission_pool // amount:
            return Rejection(Reason.POOL_EMPTY, places=genesis.admission_pool // amount, fault="all places are taken")
    return None


def is_members_only(reader: StateReader) -> bool:
    """Whether the pre-shared key has stopped being proof of membership: after a removal, or once admission retires."""
    totals = governance(reader)
    return totals.is_retired or totals.removed > 0


def is_served(genesis: Genesis, reader: StateReader, account: AccountId, credential: Signature | None = None) -> bool:
    """Whether nodes of a private network give a peer blocks, models, snapshots and gossip."""
    if not is_members_only(reader) or ACCOUNTS.get(reader, account) is not None:
        return True
    if credential is None or is_removed(reader, account):
        return False
    message = signed_message("admit", genesis.chain_id, admission_payload(account))
    return is_signed(genesis.admission_key, message, credential) and admission_obstacle(genesis, reader) is None
