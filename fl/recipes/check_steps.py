"""The check before publication: runs a few real training steps of a recipe, and discards the trained weights."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from bflnode.fl.support.devices import visible_gpus
from bflnode.fl.tensors.weights import Tensors

from .calls import stop_processes
from .installation import Installation, RecipeConfig, RecipeError
from .learner import RecipeLearner
from .own_loop import try_loop
from .own_model import run_on_module
from .runner.channel import Fault
from .sandbox import gpu_devices

TIME_LIMIT_S = 300.0
"""For a few steps on the requester's machine, with loading the data."""

_LIMITS = (Fault.TIMEOUT, Fault.MEMORY, Fault.KILLED)
"""These describe the requester's machine, and not the recipe."""

_NO_GPU = re.compile(r"not compiled with CUDA|no NVIDIA driver|No CUDA GPUs")


@contextmanager
def check_device(installation: Installation) -> Iterator[str]:
    """The device for a trial that may use a GPU.

    Without one, that is "cpu", so the trial shares the process that describes the model. Otherwise it needs its own,
    and only one of the two is kept in memory.
    """
    if not (gpu_devices() or visible_gpus()):
        yield "cpu"
        return
    stop_processes(installation.log)
    try:
        yield "auto"
    finally:
        stop_processes(installation.log)


def try_steps(learner: RecipeLearner, initial: Tensors, data: Path, config: RecipeConfig, metric: str = "") -> str:
    """Try a recipe.py's torch module. Returns the reason if the trial did not end; other warnings are in its log.

    Raises:
        RecipeError: a site would fail, or could not report the `metric` by which the task selects its best model.
    """
    config = replace(config, timeout_s=TIME_LIMIT_S)
    try:
        if learner.spec.module is not None:
            run_on_module(learner.installation, "bflnode.fl.train.own_check:try_training", config, data, metric=metric)
        elif try_loop(learner, initial, data, config) is None:
            return "load_data cannot read the given dataset"
    except RecipeError as error:
        if _NO_GPU.search(error.output):
            return "it needs a GPU"
        if error.fault is not None and error.fault in _LIMITS:
            return f"it {error.fault.value.rstrip(',')} on this machine"
        raise
    return ""
