"""Which dataset a task uses at this site and why, as JSON and in words. Only the site's owner gets it."""

from typing import Final, TypedDict

from bflnode.node.support.formatting import listed

NAMED: Final = "named"
TASK_NAME: Final = "task-name"
ONLY_ALLOWED: Final = "only-allowed"
FIRST_ALLOWED: Final = "first"

REASONS: Final = {
    NAMED: "as its owner chose",
    TASK_NAME: "which has the task's name",
    ONLY_ALLOWED: "the only one that is allowed for the task",
    FIRST_ALLOWED: "only because it is the first that fits",
}


class ChoiceFacts(TypedDict):
    """A choice among several datasets that fit a task."""

    dataset: str
    reason: str
    """`named`, `task-name`, `only-allowed` or `first`."""
    others: list[str]
    """The other datasets that fitted when the choice was made."""


def choice_text(facts: ChoiceFacts) -> str:
    """The choice in sentences; if only the order of the datasets decided, with the ways to choose."""
    others = facts["others"]
    also = f"Datasets {listed(others)} also fit" if others[1:] else f"Dataset {others[0]} also fits"
    why = f", {REASONS[facts['reason']]}" if facts["reason"] in REASONS else ""  # a later version may have more
    text = f"This site uses dataset {facts['dataset']} for the task{why}. {also}."
    if facts["reason"] == FIRST_ALLOWED:
        text += (
            " To choose, publish or approve a task with --data NAME, or give it the dataset's name. A task with"
            " `classes` fits only data with those classes, at every site."
        )
    return text
