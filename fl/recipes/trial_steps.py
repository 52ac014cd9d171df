"""Asks a recipe for a few real training steps before its task is published. The result is dropped."""

from dataclasses import replace
from pathlib import Path

from .installation import Installation, RecipeConfig, RecipeError
from .own_model import run_on_module
from .runner.channel import Fault

TIME_LIMIT_S = 300.0
"""For a few steps on the requester's CPU, with loading the data."""

LEARNING_RATE = 0.001
"""The default of tasks."""

_LIMITS = (Fault.TIMEOUT, Fault.MEMORY, Fault.KILLED)
"""These describe the requester's machine, and not the recipe."""


def try_module(installation: Installation, config: RecipeConfig, data: Path, metric: str = "") -> tuple[str, ...]:
    """Try a model that bflnode trains. Returns a warning if the trial did not end; others are in the recipe's log.

    Raises:
        RecipeError: a site would fail, or could not report the `metric` by which the task selects its best model.
    """
    limited = replace(config, timeout_s=TIME_LIMIT_S, learning_rate=LEARNING_RATE)
    try:
        run_on_module(installation, "bflnode.fl.train.trial_steps:try_training", limited, data, metric=metric)
    except RecipeError as error:
        return _unfinished(error)
    return ()


def _unfinished(error: RecipeError) -> tuple[str, ...]:
    fault = next((one for one in _LIMITS if str(error).startswith(f"the recipe {one.value}")), None)
    if fault is None:
        raise error
    return (f"the recipe {fault.value} in its trial steps here: run `bflnode recipe check` on a site's machine",)
