"""The JSON responses about decisions. Amounts are micro-tokens."""

from typing import Any, NotRequired, TypedDict


class Decision(TypedDict):
    """An applied decision. `trust` is its block as HEIGHT:ID; None if the node began from a later snapshot."""

    number: int
    height: int
    time_ms: int
    transaction: str
    trust: str | None
    earliest_trust: str
    """The first block from the decision on that the node still has: `trust`, or a later anchor that serves as well."""
    actions: list[dict[str, Any]]
    summary: list[str]
    code: str | None
    """The code that its approvers compared; None before edition 7."""
    is_admission: bool
    """Whether it left the signatures of pending admissions valid."""


class Member(TypedDict):
    """An account, with the name that a decision gave it, its stake in the electorate, and the keys it replaced."""

    account: str
    name: str
    stake: int
    earlier_keys: list[str]
    votes: int
    """The weight of its approval: 1 or 0 where members vote, otherwise its stake."""
    offer: int | None
    """The stake that it gets once its node has caught up; 0 for only a vote, None without an offer."""


class Decisions(TypedDict):
    """The consortium and its decisions. `admission_obstacle` is None while a credential can open an account."""

    chain_id: str
    height: int
    is_supported: bool
    is_retired: bool
    is_bonding_closed: bool
    has_member_votes: bool
    """Whether members have one vote each; otherwise stake votes."""
    admission_obstacle: str | None
    minted: int
    pool: int
    members: list[Member]
    removed: list[str]
    decisions: list[Decision]


class DecisionCheck(TypedDict):
    """A dry run. `fault` says why the draft is invalid; `obstacle` why its approvals do not suffice yet."""

    fault: str | None
    obstacle: str | None
    effects: list[str]
    """Sentences. A warning starts with `WARNING: `."""
    volatile_effects: NotRequired[list[str]]
    """The effects that state a balance, an escrow or the supply, and so change with every fee."""
