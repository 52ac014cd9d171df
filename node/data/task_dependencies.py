"""Which duties of a task need torch, for an installation without it. A recipe's own interpreter is not considered."""

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import Terms
from bflnode.fl.support.dependencies import is_installed, missing_package
from bflnode.node.task_profile import task_profile


def training_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why this installation cannot be a client of a task, with the next step; empty if it can."""
    return _without_torch("training") if task_profile(specification, terms).needs_torch else ""


def validation_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why this installation cannot validate a task, with the next step; empty if it can."""
    activity = task_profile(specification, terms).torch_validation
    return _without_torch(activity) if activity else ""


def _without_torch(activity: str) -> str:
    return "" if is_installed("torch") else f"{activity} needs {missing_package('torch')}"
