"""The kinds of work that the method `pending_work` lists."""

from typing import Final

from bflnode.node.api.wait_types import Kind, WorkItem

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


def work_item(kind: Kind, problem: str = "", rounds: int = 0) -> WorkItem:
    """An entry of the list."""
    return {"kind": kind, "rounds": rounds, "problem": problem}
