"""The device setting of a process, the GPUs of the machine, and the kinds of GPU error. Imports no torch.

`train.local.choose_device` turns a setting into a tested torch device. A process uses one GPU, the first that
`CUDA_VISIBLE_DEVICES` names, so its parent assigns a GPU by setting that variable before CUDA is initialised.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Any, Literal, TypeAlias, TypeVar, cast, get_args

DeviceSetting: TypeAlias = Literal["auto", "cpu", "cuda"]

SETTING_VARIABLE = "BFLNODE_TRAINING__DEVICE"
VISIBLE_VARIABLE = "CUDA_VISIBLE_DEVICES"

LISTING_TIMEOUT_S = 20.0
"""`nvidia-smi` takes a second or two for each GPU that is not in persistence mode, and hangs with a hung driver."""

GPU_OUT_OF_MEMORY = "the GPU ran out of memory"
"""Replaces torch's message, whose tensor sizes may reveal the size of a dataset."""

_MEMORY_ERROR = re.compile(r"(CUDA|HIP)( driver)?( error:)? out of memory|CU[A-Z]+_STATUS_ALLOC_FAILED")
_DEVICE_ERROR = re.compile(r"(CUDA|HIP|cuDNN|cuFFT|cusolver)( driver| unknown)? error\b.{0,120}")

Settings = TypeVar("Settings")

_settings: list[Callable[[], DeviceSetting]] = []


@dataclass(frozen=True, slots=True)
class DeviceUse:
    """Where a computation runs.

    Attributes:
        device: "cpu", "cuda", or "recipe" if a recipe chose it.
        detail: the GPU's name, or the reason for the CPU.
        has_gpu_failed: torch found a GPU and could not compute on it. A new process may succeed.
    """

    device: str
    detail: str
    has_gpu_failed: bool = False

    @property
    def is_unknown(self) -> bool:
        """Whether a recipe without torch chose the device."""
        return self.device == "recipe"


@dataclass(frozen=True, slots=True)
class Batching:
    """How `models.batches` feeds a model. The defaults are the fixed form of passes that validators compare.

    Attributes:
        batch_size: the task's, which bounds passes without gradients too; 0 for no such bound.
        loader_workers: processes that read a user's `Dataset`; with 0, the training process reads it.
        precision: "bfloat16" runs forward passes under autocast. Weights and results stay float32.
        start_worker: runs in each new loader worker, with its number.
    """

    batch_size: int = 0
    loader_workers: int = 0
    precision: str = "float32"
    start_worker: Callable[[int], None] | None = None


FIXED_BATCHING = Batching()

_batching = ContextVar("batching", default=FIXED_BATCHING)


@contextmanager
def batching(settings: Batching) -> Iterator[None]:
    """Apply the settings to all passes of the enclosed code."""
    token = _batching.set(settings)
    try:
        yield
    finally:
        _batching.reset(token)


def current_batching() -> Batching:
    """The innermost `batching`."""
    return _batching.get()


@contextmanager
def device_setting(read: Callable[[], DeviceSetting]) -> Iterator[None]:
    """Set the device for code that has no training configuration, such as encoders. `read` is called on demand."""
    _settings.append(read)
    try:
        yield
    finally:
        _settings.remove(read)


def current_device_setting() -> DeviceSetting:
    """The innermost `device_setting`, or else the environment's, or else "auto".

    Raises:
        ValueError: the environment names an unknown device.
    """
    if _settings:
        return _settings[-1]()
    value = os.environ.get(SETTING_VARIABLE, "").lower() or "auto"
    if value not in get_args(DeviceSetting):
        raise ValueError(f"{SETTING_VARIABLE} is {value!r}: use auto, cpu or cuda")
    return cast(DeviceSetting, value)


def visible_gpus() -> tuple[str, ...]:
    """A value of `CUDA_VISIBLE_DEVICES` for each GPU that this process may use; empty if none is known.

    Asking CUDA would initialise it, after which a process can neither fork nor change its GPU.
    """
    if VISIBLE_VARIABLE in os.environ:
        listed = (entry.strip() for entry in os.environ[VISIBLE_VARIABLE].split(","))
        return tuple(takewhile(lambda entry: entry.isdecimal() or entry.startswith(("GPU-", "MIG-")), listed))
    try:
        command = ["nvidia-smi", "--query-gpu=uuid", "--format=csv,noheader"]
        listing = subprocess.run(command, capture_output=True, text=True, timeout=LISTING_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ()
    return tuple(word for word in listing.stdout.split() if word.startswith("GPU-"))


def make_gpu_checks_fork_safe() -> None:
    """Keep `torch.cuda.is_available` from initialising CUDA. Call this before importing code that may ask it."""
    os.environ.setdefault("PYTORCH_NVML_BASED_CUDA_CHECK", "1")


def cpu_fallback(settings: Settings) -> Settings:
    """A dataclass with a `device`, for work that has failed on a GPU. Most CPUs only emulate bfloat16."""
    precision = {"precision": "float32"} if hasattr(settings, "precision") else {}
    return cast(Settings, replace(cast(Any, settings), device="cpu", **precision))


def gpu_error(message: str) -> str:
    """The GPU error in an error message or traceback, in one line; empty if there is none."""
    if _MEMORY_ERROR.search(message):
        return GPU_OUT_OF_MEMORY
    found = _DEVICE_ERROR.search(message)
    return found[0].strip() if found else ""
