"""The values behind a task's picture of clusters over the rounds."""

from collections.abc import Callable, Container
from dataclasses import dataclass

from bflnode.node.api.learning_types import NO_CLIENT, Timeline, TimelineCell
from bflnode.node.support.formatting import natural_order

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


def member_marks(
    timeline: Timeline, name: Callable[[str], str], barred: Container[str] = ()
) -> dict[str, tuple[Mark, ...]]:
    """Each account's marks, in the order of the members' names. `barred` has the accounts that the task barred."""
    return {
        member["account"]: tuple(
            _mark(number, cell, has_clusters=timeline["has_clusters"], is_barred=member["account"] in barred)
            for number, cell in zip(timeline["rounds"], member["cells"], strict=True)
        )
        for member in sorted(timeline["members"], key=lambda member: natural_order(name(member["account"])))
    }


def _mark(number: int, cell: TimelineCell, *, has_clusters: bool, is_barred: bool) -> Mark:
    if (cluster := cell["cluster"]) is not None:
        style, text = f"c{cluster % COLOURS}", f"cluster {cluster}" if has_clusters else "included"
    elif is_barred:
        style, text = "excluded", "barred for low reputation"
    else:
        exclusion = cell["exclusion"]
        style = "absent" if exclusion in (NO_CLIENT, "none") else "excluded"
        text = _EXCLUSIONS.get(exclusion, f"left out: {exclusion.replace('_', ' ')}")
    roles = ["centroid"] * (has_clusters and cell["is_centroid"]) + ["tied"] * cell.get("is_tied", False)
    roles += ["aggregator"] * cell["is_aggregator"]
    return Mark(number, " ".join([style, *roles]), ", ".join([f"round {number}: {text}", *roles]))
