"""Which duties of a task need torch, for an installation without it. A recipe's own interpreter is not considered."""

from bflnode.consensus.chain.specification import Similarity, TaskSpecification
from bflnode.consensus.chain.terms import Pay, Terms, sends_statistics, sums_of
from bflnode.fl.data.manifest import is_recipe
from bflnode.fl.support.dependencies import is_installed, missing_package


def training_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why this installation cannot be a client of a task, with the next step; empty if it can."""
    return "" if sends_statistics(terms) or is_recipe(specification.architecture) else _without_torch("training")


def validation_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why this installation cannot validate a task, with the next step; empty if it can.

    Aggregation uses NumPy alone. Only prototypes and the losses of coalitions run a network.
    """
    if sums_of(terms) is not None or is_recipe(specification.architecture):
        return ""
    if specification.similarity is Similarity.PROTOTYPES:
        return _without_torch("computing prototypes")
    if terms is not None and terms.pay is Pay.SHAPLEY:
        return _without_torch("contribution evaluation")
    return ""


def _without_torch(activity: str) -> str:
    return "" if is_installed("torch") else f"{activity} needs {missing_package('torch')}"
