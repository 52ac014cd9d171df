"""The values behind a task's pictures: clusters over the rounds, and bars for pay and reputation."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bflnode.node.api.learning_types import NO_CLIENT, TaskParticipant, Timeline, TimelineCell
from bflnode.node.formatting import natural_order as natural_order

COLOURS = 8
"""The cluster colours in page.css."""

_EXCLUSIONS = {
    NO_CLIENT: "not registered",
    "none": "the round had no result",
    "oversized": "update rejected as oversized",
    "disagrees": "left out: disagrees with the others",
    "labels": "left out: failed the label check",
    "no_commit": "no update in time",
    "no_reveal": "update not revealed",
}


@dataclass(frozen=True, slots=True)
class Mark:
    """A member in one round: its CSS classes, and the same in words."""

    number: int
    style: str
    text: str


@dataclass(frozen=True, slots=True)
class MemberRow:
    """A member in both pictures. Widths are per cent of the longest bar."""

    account: str
    marks: tuple[Mark, ...]
    pay: int
    pay_width: float
    reputation: float | None
    reputation_width: float
    is_expelled: bool


def member_rows(
    timeline: Timeline, participants: Sequence[TaskParticipant], name: Callable[[str], str]
) -> list[MemberRow]:
    """The members of a timeline, ordered by name."""
    reputations = {one["account"]: one["standing"] for one in participants if one["standing"] is not None}
    expelled = {one["account"] for one in participants if one.get("is_expelled")}
    pay = {one["account"]: one["pay"] + one["contribution_pay"] for one in timeline["members"]}
    highest_pay = max(pay.values(), default=0) or 1
    highest_reputation = max(map(abs, reputations.values()), default=0) or 1
    rows = []
    for member in timeline["members"]:
        account = member["account"]
        cells = zip(timeline["rounds"], member["cells"], strict=True)
        rows.append(
            MemberRow(
                account=account,
                marks=tuple(_mark(number, cell, has_clusters=timeline["has_clusters"]) for number, cell in cells),
                pay=pay[account],
                pay_width=round(100 * pay[account] / highest_pay, 1),
                reputation=reputations.get(account),
                reputation_width=round(100 * abs(reputations.get(account, 0)) / highest_reputation, 1),
                is_expelled=account in expelled,
            )
        )
    return sorted(rows, key=lambda row: natural_order(name(row.account)))


def _mark(number: int, cell: TimelineCell, *, has_clusters: bool) -> Mark:
    if (cluster := cell["cluster"]) is not None:
        style, text = f"c{cluster % COLOURS}", f"cluster {cluster}" if has_clusters else "included"
    else:
        exclusion = cell["exclusion"]
        style = "absent" if exclusion in (NO_CLIENT, "none") else "excluded"
        text = _EXCLUSIONS.get(exclusion, f"left out: {exclusion.replace('_', ' ')}")
    roles = ["centroid"] * (has_clusters and cell["is_centroid"]) + ["aggregator"] * cell["is_aggregator"]
    return Mark(number, " ".join([style, *roles]), ", ".join([f"round {number}: {text}", *roles]))
