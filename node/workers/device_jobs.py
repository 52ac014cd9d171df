"""The worker's report on devices: where a job ran, and whether the GPU caused its failure.

As a program, this prints the result of a GPU test as JSON, for `doctor`.
"""

import json
import sys
from contextlib import suppress
from dataclasses import asdict

from bflnode.fl import torch_setup
from bflnode.fl.recipes.calls import last_device
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.output import recipe_gpu_error
from bflnode.fl.recipes.runner.channel import Fault
from bflnode.fl.support.dependencies import is_installed
from bflnode.fl.support.devices import GPU_OUT_OF_MEMORY, DeviceUse, gpu_error

from .jobs import Job, LabelJob, PersonalJob, ScoreJob, SiteScoreJob, TrainJob, WarmUpJob
from .learners import has_external_learner, may_use_gpu

NO_TORCH = DeviceUse("cpu", "torch is not installed")
PRIVATE_TRAINING = DeviceUse("cpu", "training with differential privacy always runs on the CPU")


def device_used(job: Job) -> DeviceUse | None:
    """Where a finished job ran; None if it had no choice. A warm-up reports only the absence of a GPU."""
    if isinstance(job, WarmUpJob):
        return _missing_gpu()
    if isinstance(job, TrainJob) and job.noise is not None:
        return PRIVATE_TRAINING
    if not isinstance(job, (TrainJob, PersonalJob, LabelJob, ScoreJob, SiteScoreJob)) or not may_use_gpu(job):
        return None
    if has_external_learner(job):
        return last_device()
    from bflnode.fl.train.local import last_gpu_test

    return last_gpu_test()


def gpu_failure(job: Job, error: Exception) -> str:
    """The GPU's part in a job's error, in one line that others may read; empty if it has none."""
    if not may_use_gpu(job):
        return ""
    if isinstance(error, RecipeError):  # its output may contain records
        if found := recipe_gpu_error(error.output):
            return found if found == GPU_OUT_OF_MEMORY else "the recipe had a CUDA error"
        return f"the recipe {Fault.DEVICE.value}" if error.fault is Fault.DEVICE else ""
    fault: str = getattr(error, "gpu_fault", "")
    return fault or (gpu_error(str(error)) if isinstance(error, RuntimeError) else "")


def free_cached_gpu_memory() -> None:
    """Return the memory that torch keeps for reuse, so that other processes can have it between jobs."""
    if torch := sys.modules.get("torch"):
        with suppress(RuntimeError):  # the job has succeeded; the next one meets the error again
            torch.cuda.empty_cache()


def probe_gpu() -> DeviceUse:
    """Compute on this process's GPU, as the first training does."""
    if not is_installed("torch"):
        return NO_TORCH
    from bflnode.fl.train.local import choose_device, last_gpu_test

    choose_device("auto")
    return last_gpu_test()


def _missing_gpu() -> DeviceUse | None:
    """Creates no CUDA context, which would hold GPU memory before there is anything to train."""
    if not is_installed("torch"):
        return NO_TORCH
    return None if torch_setup.has_gpu() else probe_gpu()


if __name__ == "__main__":
    print(json.dumps(asdict(probe_gpu())))
