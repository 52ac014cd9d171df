"""The disclosure checks with an owner's raised threshold. Only the site applies them, so it objects if one fails."""

from collections.abc import Iterator

import numpy as np

from bflnode.fl.analyses.description import Description
from bflnode.fl.analyses.engine import AnalysisSteps
from bflnode.fl.analyses.evaluation import ModelEvaluation
from bflnode.fl.analyses.imputation.regression import ImputedRegression
from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.analyses.regression import Regression
from bflnode.fl.analyses.state import State


def small_groups(steps: AnalysisSteps, state: State, min_cell: int) -> list[str]:
    """Names of the pooled counts that passed the task's checks, but are below `min_cell`."""
    return list(dict.fromkeys(name for name, count in _counts(steps, state) if MIN_CELL <= count < min_cell))


def _counts(steps: AnalysisSteps, state: State) -> Iterator[tuple[str, float]]:
    if isinstance(steps, ImputedRegression):
        yield from steps.missingness.checked_counts(state)
    if isinstance(steps, Regression):
        yield from steps.disclosure.checked_counts(state)
    elif isinstance(steps, Description):
        yield from steps.checked_counts(state)
    elif isinstance(steps, ModelEvaluation):
        yield from (("the outcome", count) for count in np.ravel(state["class_persons"]))
