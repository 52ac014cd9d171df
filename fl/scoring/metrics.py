"""Named metrics, the form in which every kind of model reports its quality."""

from .evaluation import Evaluation, RegressionEvaluation

Metrics = dict[str, float]
"""Finite values by name. `loss` is always lower for a better model; only classifiers have `accuracy`."""


def metrics_of(evaluation: Evaluation | None) -> Metrics:
    """The metrics of a built-in model."""
    if evaluation is None:
        return {}
    named = {"accuracy": evaluation.accuracy, "auc": evaluation.auc, "loss": evaluation.loss}
    if isinstance(evaluation, RegressionEvaluation):
        named = {"rmse": evaluation.rmse, "r2": evaluation.r2, "loss": evaluation.loss}
    return {name: value for name, value in named.items() if value is not None}
