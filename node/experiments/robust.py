"""Refuses a robust aggregation function that a method of an experiment could never apply."""

from typing import TYPE_CHECKING

from .file import CENTRALISED, Experiment, ExperimentError, MethodEntry
from .run_task import LOCAL
from .usage_text import fallback_text
from .weighting import averages_models

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Method


def check_robust_function(experiment: Experiment, entry: MethodEntry, method: "Method") -> None:
    """Raise `ExperimentError` unless the function applies to a full round. A small cluster may still fall back."""
    function, is_baseline = experiment.robust_of(entry).name, entry.name in (LOCAL, CENTRALISED)
    if function == "mean" or (is_baseline and not entry.robust):  # `[robust]` is meant for the federated methods
        return
    if not averages_models(method):
        raise ExperimentError(
            f'{entry.title} averages no models, so {function} cannot apply: give the entry robust = {{ name = "mean" }}'
        )
    if text := fallback_text(experiment, entry):
        raise ExperimentError(text)
