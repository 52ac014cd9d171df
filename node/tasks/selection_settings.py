"""Turns `select`, `direction` and `patience` into a task's terms."""

from collections.abc import Mapping

from bflnode.consensus.chain.selection_terms import SelectionTerms

from .task_file import TaskSettings

DIRECTIONS: Mapping[str, str] = {"accuracy": "max", "auc": "max", "r2": "max", "loss": "min", "rmse": "min"}
"""The metrics of built-in models, with the default of `direction`."""

CLASS_METRICS, NUMERIC_METRICS = ("accuracy", "auc", "loss"), ("rmse", "r2", "loss")


def selection_terms(settings: TaskSettings) -> SelectionTerms | None:
    """The terms of model selection; None without `select`."""
    if not settings.select:
        return None
    direction = settings.direction or DIRECTIONS.get(settings.select)
    return SelectionTerms(
        settings.select,
        direction == "max",
        settings.patience or 0,
        trains=not settings.evaluate,
        min_test_samples=settings.min_test_samples or 0,
    )
