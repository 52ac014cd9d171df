"""The answer of the method `members`, and the wording that the command and the dashboard share."""

from collections.abc import Callable
from typing import Literal, TypedDict

from bflnode.node.support.formatting import duration, listed

Connection = Literal["self", "direct", "relayed", "unreachable", "unknown"]

ONLINE = ("self", "direct", "relayed")


class Pending(TypedDict):
    """A step that awaits a member. `reference` is a task's id or a decision's code; empty for an arrival."""

    kind: Literal["arrival", "decision", "task", "round"]
    reference: str
    text: str


class MemberLine(TypedDict):
    """A row of the members table.

    Attributes:
        role: a `member` does not validate. An `account` holds tokens, but nothing shows that it has a node.
        standing: as a validator, such as `active`, `jailed` or `none`.
        voting_power: its proportion of the validators' stake.
        has_vote: in decisions.
        is_away: whether it is a validator that has signed none of the last minute's blocks.
        via: the peers of this node that a relayed member is connected to.
    """

    account: str
    name: str
    is_own: bool
    role: Literal["validator", "member", "account"]
    standing: str
    voting_power: float
    has_vote: bool
    is_away: bool
    balance: int
    connection: Connection
    via: list[str]
    last_seen_ms: int | None
    version: str | None
    pending: list[Pending]


class Outage(TypedDict):
    """The chain's single points of failure, as accounts and as one sentence.

    Attributes:
        has_quorum: whether enough validators are reachable; None if that is unknown.
        critical: the members whose outage would halt the chain.
        relays: those of them that are critical for their connections, and not for their stake.
        uncertain: members that are critical unless there are connections between the `unreported` members.
        unreported: reachable members whose connections are unknown.
    """

    has_quorum: bool | None
    critical: list[str]
    relays: list[str]
    uncertain: list[str]
    unreported: list[str]
    text: str


class Members(TypedDict):
    """All members as one node sees them at `time_ms`. `total` and `online` leave out the role `account`."""

    running: bool
    time_ms: int
    total: int
    online: int | None
    members: list[MemberLine]
    outage: Outage


def role_text(member: MemberLine) -> str:
    """A member's role, with its voting power or the reason why it has none."""
    text: str = member["role"]
    if member["role"] == "validator":
        text += f" ({100 * member['voting_power']:.0f} %{', not signing' * member['is_away']})"
    elif member["standing"] != "none":
        text += f" ({member['standing']})"
    return text if member["has_vote"] or member["role"] == "account" else f"{text}, no vote"


def connection_text(member: MemberLine, label: Callable[[str], str]) -> str:
    """How this node reaches a member; `label` names an account."""
    if member["is_own"]:
        return "this node" if member["connection"] == "self" else "this node, stopped"
    if via := member["via"]:
        return f"relayed by {listed(sorted(map(label, via))) if len(via) <= 2 else f'{len(via)} peers'}"
    return "no node known" if member["role"] == "account" else member["connection"]


def last_seen_text(member: MemberLine, time_ms: int) -> str:
    """The time since this node last knew a member to be online."""
    if member["last_seen_ms"] is None:
        return "not yet"
    age_ms = max(0, time_ms - member["last_seen_ms"])
    if age_ms < 10_000 and member["connection"] in ONLINE:
        return "now"
    return f"{age_ms // 1000} s ago" if age_ms < 120_000 else f"{duration(age_ms)} ago"
