"""The response of the method `pending_work`."""

from typing import Final, Literal, TypedDict

from bflnode.node.api.wait_types import TaskProgress

Kind = Literal["personalisation", "rounds", "round_scores", "final_scores", "baseline"]

PERSONALISATION: Final = "personalisation"
"""The personalised model of a settled round."""

ROUNDS: Final = "rounds"
"""The task is still training, as far as this site's chain knows."""

ROUND_SCORES: Final = "round_scores"
"""The journal's comparison of a settled round, in tasks on tables or sums."""

FINAL_SCORES: Final = "final_scores"
"""The scores of the site's present models. They are pending once more after a late baseline."""

BASELINE: Final = "baseline"

FEDERATED_WORK: tuple[Kind, ...] = (PERSONALISATION, ROUNDS, ROUND_SCORES, FINAL_SCORES)

ALL_WORK: tuple[Kind, ...] = (*FEDERATED_WORK, BASELINE)


class WorkItem(TypedDict):
    """One kind of unfinished work."""

    kind: Kind
    rounds: int
    """The rounds that a baseline has left to train; 0 for other kinds, and while it is postponed."""
    problem: str
    """Why waiting is of no use, with the next step; empty while the work goes on."""


class PendingWork(TypedDict):
    """A task's unfinished work at one site."""

    items: list[WorkItem]
    """In the order in which the node expects to finish them."""
    is_working: bool
    """Whether the node is doing any of it, or something that has to come first."""
    progress: TaskProgress | None
    """The node's present phase in this task."""


def work_item(kind: Kind, problem: str = "", rounds: int = 0) -> WorkItem:
    """An entry of the list."""
    return {"kind": kind, "rounds": rounds, "problem": problem}
