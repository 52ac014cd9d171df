"""The file by which an organisation introduces itself to the other founders: NAME.member.

    any text
    -----BEGIN BFLNODE MEMBER-----
    hexadecimal digits of a `SignedMember`
    -----END BFLNODE MEMBER-----
    any text

It goes by mail and chat, so whatever these do to lines, quote marks and blanks doesn't matter. There is no secret in it
and nothing of the data but the number of rows.

What belongs here: what such a file says, and whether it is whole and signed. Which ones make a network is in `genesis`.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Self

from bflnode.consensus.chain.transaction import MAX_MEMBER_NAME
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.keys import AccountKey, account_text, is_signed, signed_message
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, AtMost, Between, ChainId, Hash, HeaderTime, Signature, Unsigned
from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.node.config.home import HomeError
from bflnode.node.p2p.transport.hosts import host_part
from bflnode.node.p2p.transport.peer_identity import peer_id_of

SUFFIX = ".member"

KIND = "member"
"""What is signed with an account's key, in the place of a transaction or vote."""

MAX_MEMBER_BYTES = 1024
"""Several times what one has."""

MAX_FILE_BYTES = 1024 * 1024
"""A mail with all members in it is far smaller."""

LINE = 64
"""Digits in a line: mail breaks longer ones."""

MAX_HOST = 253
"""Characters of the longest name in the DNS."""

_HOST = re.compile(r"[A-Za-z0-9._:-]*")
"""An IP address, a name, or nothing."""

_BLOCK = re.compile(r"BEGIN BFLNODE MEMBER(.*?)END BFLNODE MEMBER", re.DOTALL)
_OTHERS = re.compile(r"[^0-9a-fA-F]+")


@dataclass(frozen=True, slots=True)
class Member(Record):
    """What an organisation says of itself."""

    agreed: Hash
    """Hash of the network's file that it has."""
    name: Annotated[str, AtMost(MAX_MEMBER_NAME)]
    account: AccountId
    peer_key: Hash
    """Public key of its node's libp2p identity."""
    host: Annotated[str, AtMost(MAX_HOST)]
    """Where others reach its node; empty if nobody can, and it calls the others."""
    port: Annotated[int, Between(0, 65_535)]
    rows: Unsigned
    """Size of its dataset; with noise if the founding task is private."""
    time_ms: HeaderTime
    """When it was signed: of two files of one organisation the later one counts."""

    @property
    def multiaddr(self) -> str | None:
        """Its node's full address, if it has one."""
        return f"{host_part(self.host)}/tcp/{self.port}/p2p/{peer_id_of(self.peer_key)}" if self.host else None

    @property
    def place(self) -> str:
        """Its address as people read it."""
        return f"{self.host}:{self.port}" if self.host else "outbound connections only"


@dataclass(frozen=True, slots=True)
class SignedMember(Record):
    """A member with its own signature."""

    member: Member
    signature: Signature

    @classmethod
    def sign(cls, member: Member, key: AccountKey) -> Self:
        """Sign with the member's own key; there is no chain yet, the network's file stands for it."""
        return cls(member, key.sign(KIND, ChainId(member.agreed), member.to_bytes()))

    @property
    def is_genuine(self) -> bool:
        """Whether the account has signed this."""
        message = signed_message(KIND, ChainId(self.member.agreed), self.member.to_bytes())
        return is_signed(self.member.account, message, self.signature)

    def to_text(self) -> str:
        """The file."""
        digits = self.to_bytes().hex()
        lines = [digits[start : start + LINE] for start in range(0, len(digits), LINE)]
        member = self.member
        return "\n".join(
            [
                f"{member.name}, {member.rows} rows, {member.place}, account {account_text(member.account)}",
                "-----BEGIN BFLNODE MEMBER-----",
                *lines,
                "-----END BFLNODE MEMBER-----",
                "",
            ]
        )

    @classmethod
    def from_hexadecimal(cls, digits: str) -> Self:
        """Read what was signed.

        Raises:
            ValueError: it is damaged.
        """
        try:
            signed = cls.from_bytes(bytes.fromhex(digits), max_bytes=MAX_MEMBER_BYTES)
        except Rejection as rejection:
            raise ValueError("it is truncated or modified") from rejection
        if not signed.is_genuine:
            raise ValueError("its signature is invalid")
        if not _HOST.fullmatch(signed.member.host):
            raise ValueError("its address is invalid")
        return signed


def is_host(text: str) -> bool:
    """Whether a member file can hold this IP address or host name."""
    return 0 < len(text) <= MAX_HOST and _HOST.fullmatch(text) is not None


def read_members(path: Path) -> tuple[SignedMember, ...]:
    """Read all members in a file: a mail may have several.

    Raises:
        HomeError: there is none, or one is damaged.
    """
    try:
        text = read_text(path, MAX_FILE_BYTES)
    except OSError as error:
        raise HomeError(f"cannot read the member file {path}: {error.strerror}: check the path") from error
    except TextFileError as error:
        raise HomeError(f"{path} is not a member file: it {error}") from error
    blocks = _BLOCK.findall(text)
    if not blocks:
        remedy = "give the complete files that `bflnode init --network` creates"
        raise HomeError(f"{path} is not a member file, or is incomplete: {remedy}")
    try:
        return tuple(SignedMember.from_hexadecimal(_OTHERS.sub("", block)) for block in blocks)
    except ValueError as error:
        remedy = "have it sent again, preferably as an attachment"
        raise HomeError(f"{path} was damaged in transit ({error}): {remedy}") from error


def beacon_of(members: Sequence[SignedMember]) -> Hash:
    """The first beacon, which binds a genesis to who founded it, and to what they agreed to.

    Args:
        members: ascending by account.
    """
    return tagged_hash("founding", *(tagged_hash("member", signed.to_bytes()) for signed in members))
