"""Named metrics, the form in which every kind of model reports its quality."""

from .evaluation import Evaluation

Metrics = dict[str, float]
"""Finite values by name. `loss` is always lower for a better model; only classifiers have `accuracy`."""


def metrics_of(evaluation: Evaluation | None) -> Metrics:
    """The metrics of a built-in classifier."""
    if evaluation is None:
        return {}
    named = {"accuracy": evaluation.accuracy, "auc": evaluation.auc, "loss": evaluation.loss}
    return {name: value for name, value in named.items() if value is not None}
