"""The invitation as text, and the records of the JOIN protocol."""

import base64
import re
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Annotated, Self

from bflnode.consensus.chain.transaction import MAX_MEMBER_NAME, Action, ActionKind
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, Amount, AtMost, ChainId, Hash, Signature, Unsigned
from bflnode.node.config.home import HomeError

PREFIX = "bfl1"
CHECKSUM_BYTES = 4
TOKEN_BYTES = 16
MAX_ADDRESSES = 4

MAX_TEXT = 4096
"""Characters; an invitation with four addresses of the greatest length has under 2,000."""

MAX_MAIL_BYTES = 256 * 1024
MAX_CANDIDATES = 16
"""Occurrences of the prefix in one text: a mail thread may quote an invitation several times."""

MAX_REQUEST_BYTES = 256
PAGE_BYTES = 256 * 1024
"""The part of the genesis file in one response."""

MAX_LISTED = 4096
"""Accounts in the terms: the longest canonical array."""

REACHED = b"\x01"
"""The response of DIAL_BACK if the sender answered at its address; otherwise the response is empty."""

Host = Annotated[str, AtMost(253)]
Name = Annotated[str, AtMost(MAX_MEMBER_NAME)]


@dataclass(frozen=True, slots=True)
class Invitation(Record):
    """The secret that lets one site ask to join. `network_key` is the pre-shared key; an open network has none."""

    addresses: Annotated[tuple[Annotated[str, AtMost(256)], ...], AtMost(MAX_ADDRESSES)]
    chain_id: ChainId
    network_key: Hash | None = field(repr=False)
    token: Annotated[bytes, AtMost(TOKEN_BYTES)] = field(repr=False)

    @property
    def proof(self) -> Hash:
        """The secret that the holder presents. It covers every field, so the inviter notices any change."""
        return tagged_hash("invitation", self.to_bytes())

    def to_text(self) -> str:
        """One word of letters and digits, which needs no quoting."""
        content = self.to_bytes() + self.proof[:CHECKSUM_BYTES]
        return PREFIX + base64.b32encode(content).decode().rstrip("=").lower()

    @classmethod
    def from_text(cls, text: str) -> Self:
        """Find the invitation in a text, which mail may have wrapped and quoted. Raises `HomeError`."""
        parts = re.sub(r"[\s>|]", "", text).lower().split(PREFIX)[1:]
        if not parts:
            raise HomeError(f"this is not an invitation: give the text that starts with {PREFIX}")
        found = {cls._at_start(part) for part in parts[:MAX_CANDIDATES]}
        invitations = [invitation for invitation in found if invitation is not None]
        if len(invitations) > 1 or len(parts) > MAX_CANDIDATES:
            raise HomeError("the text has several invitations: give only the newest")
        if not invitations:
            raise HomeError("the invitation is incomplete or was altered: copy all of it, or ask for a new one")
        return invitations[0]

    @classmethod
    def _at_start(cls, text: str) -> Self | None:
        """The invitation whose digits start a text. Other words may follow, so the checksum marks its end."""
        digits = re.split("[^a-z2-7]", text[:MAX_TEXT], maxsplit=1)[0]
        content = base64.b32decode(digits + "a" * (-len(digits) % 8), casefold=True)
        for size in range(len(content)):
            if not content.startswith(tagged_hash("invitation", content[:size])[:CHECKSUM_BYTES], size):
                continue
            try:
                invitation = cls.from_bytes(content[:size], max_bytes=MAX_TEXT)
            except Rejection:
                continue
            if invitation.addresses and (PREFIX + digits).startswith(invitation.to_text()):
                return invitation
        return None


class JoinStep(IntEnum):
    """The subject of a request."""

    TERMS = 1
    """The response is a `JoinTerms`."""
    GENESIS = 2
    """The response is up to `PAGE_BYTES` of the genesis file, from the request's offset."""
    APPLY = 3
    """Ask to join. The response is the first draft of the decision; empty once the account is a member."""


@dataclass(frozen=True, slots=True)
class JoinMessage(Record):
    """The request of JOIN. `signature` is that of a hello: it binds the account to the sender's peer id."""

    step: JoinStep
    proof: Hash = field(repr=False)
    account: AccountId
    signature: Signature
    offset: Unsigned


@dataclass(frozen=True, slots=True)
class DialBackRequest(Record):
    """The request of DIAL_BACK: a join request, and the sender's address. An empty `host` says that it has none."""

    join: JoinMessage
    host: Host
    port: Unsigned


@dataclass(frozen=True, slots=True)
class Role(Record):
    """The name, tokens, stake and vote of a member, or those offered to a newcomer.

    Attributes:
        replaces: the member whose key the newcomer replaces. The other fields then describe that member.
    """

    name: Name
    balance: Amount
    stake: Amount
    has_vote: bool
    replaces: AccountId | None = None

    def actions(self, account: AccountId, *, votes_on_arrival: bool = False) -> tuple[Action, ...]:
        """The actions that admit an account with this role."""
        if self.replaces is not None:
            return (Action(ActionKind.REPLACE_KEY, self.replaces, heir=account),)
        actions = [Action(ActionKind.ADD_MEMBER, account, 0, self.name)]
        if self.balance:
            actions.append(Action(ActionKind.GRANT, account, self.balance))
        if self.stake:
            actions.append(Action(ActionKind.OFFER_STAKE, account, self.stake))
        elif self.has_vote:
            actions.append(Action(ActionKind.OFFER_VOTE if votes_on_arrival else ActionKind.GIVE_VOTE, account))
        return tuple(actions)

    def is_drafted_as(self, account: AccountId, actions: tuple[Action, ...]) -> bool:
        """Whether actions admit an account with this role in any edition: a newcomer cannot read the chain yet."""
        return actions in (self.actions(account), self.actions(account, votes_on_arrival=True))


@dataclass(frozen=True, slots=True)
class JoinTerms(Record):
    """The offer and the current members, as the inviting node reports them."""

    role: Role
    inviter: AccountId
    has_member_votes: bool
    members: Annotated[tuple[tuple[AccountId, Role], ...], AtMost(MAX_LISTED)]
