"""Retired names of `node.pages.mechanisms`: the dashboard now takes pay from the task's statement."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bflnode.node.api.learning_types import TaskParticipant, Timeline
from bflnode.node.formatting import natural_order
from bflnode.node.pages.mechanisms import Mark, member_marks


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
    marks = member_marks(timeline, name)
    rows = []
    for member in timeline["members"]:
        account = member["account"]
        rows.append(
            MemberRow(
                account=account,
                marks=marks[account],
                pay=pay[account],
                pay_width=round(100 * pay[account] / highest_pay, 1),
                reputation=reputations.get(account),
                reputation_width=round(100 * abs(reputations.get(account, 0)) / highest_reputation, 1),
                is_expelled=account in expelled,
            )
        )
    return sorted(rows, key=lambda row: natural_order(name(row.account)))
