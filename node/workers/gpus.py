"""Assigns a node's worker processes to GPUs, remembers GPU errors, and knows which device trains and why.

A process cannot change its GPU, recover from a fatal CUDA error or give back its CUDA context. `handle` therefore
replaces the process in all three cases. Nothing here imports torch.
"""

import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio

from bflnode.fl.support.devices import DeviceUse, visible_gpus

GPU_ATTEMPTS = 2
"""Processes in which a job tries a GPU. The second has a new CUDA context, and another GPU if there is one."""

MAX_GPU_ERRORS = 2
"""Errors in a row after which "auto" suspends a GPU."""

SUSPENSION_S = 600.0
"""How long a failed GPU is avoided. Each new try costs the start of a process, a few seconds."""

GPU_IDLE_S = 300.0
"""A process is stopped this long after its last job on a GPU, which frees its CUDA context."""

_log = logging.getLogger(__name__)


@dataclass(eq=False, slots=True)
class Gpu:
    """A GPU, or the default device where none is listed.

    Attributes:
        label: its name in messages.
        selector: `CUDA_VISIBLE_DEVICES` for its processes; None leaves the variable as it is.
        jobs: running jobs that asked for it.
        processes: worker processes that are assigned to it.
        errors: errors since its last successful job.
        error: the last of those errors.
        avoided_until_s: other GPUs are preferred until then.
    """

    label: str
    selector: str | None
    jobs: int = 0
    processes: int = 0
    errors: int = 0
    error: str = ""
    avoided_until_s: float = -math.inf

    @property
    def is_avoided(self) -> bool:
        """Whether it has failed recently."""
        return trio.current_time() < self.avoided_until_s

    @property
    def is_suspended(self) -> bool:
        """Whether "auto" prefers even the CPU."""
        return self.is_avoided and self.errors >= MAX_GPU_ERRORS


@dataclass(slots=True)
class Gpus:
    """The GPUs that the trainers of a node share.

    Attributes:
        setting: `training.device`.
        device: of the last training: "cpu", "cuda", "recipe" if a recipe chose it, "none" if "cuda" failed, and empty
            before the first.
        reason: the GPU's name, or why no GPU trains. It quotes no data.
        idle_checks: one for each trainer; it stops a process that holds a GPU without using it.
    """

    setting: str = "auto"
    device: str = ""
    reason: str = "chosen when the first model is trained; analyses use the CPU"
    idle_checks: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    _gpus: list[Gpu] = field(default_factory=list)

    def __post_init__(self) -> None:
        if self.setting == "cpu":
            self.device, self.reason = "cpu", 'training.device is "cpu"'
            self._gpus = [Gpu("no GPU", "")]

    @property
    def has_one_card(self) -> bool:
        """Whether the last training ran, or may have run, on the only GPU."""
        if len(self._gpus) != 1:
            return False
        return self.device == "cuda" or (self.device not in ("", "cpu", "none") and bool(self._gpus[0].selector))

    async def discover(self) -> None:
        """List the GPUs, once."""
        if not self._gpus:
            selectors = await trio.to_thread.run_sync(visible_gpus, abandon_on_cancel=True)
            listed = [Gpu(f"GPU {own if own.isdecimal() else place}", own) for place, own in enumerate(selectors)]
            self._gpus = self._gpus or listed or [Gpu("GPU", None)]

    async def free_when_idle(self) -> None:
        """Free the GPUs that are not in use, until cancelled."""
        while True:
            await trio.sleep(GPU_IDLE_S / 10)
            for check in tuple(self.idle_checks):
                await check()

    def choose(self, current: Gpu | None, failed: Gpu | None = None) -> Gpu:
        """The least busy GPU that works. A tie keeps the process's `current` GPU, which saves a restart."""
        return min(
            self._gpus,
            key=lambda gpu: (
                *(gpu.is_suspended, gpu is failed, gpu.is_avoided),
                *(gpu.jobs, gpu is not current, gpu.processes),
            ),
        )

    def note_error(self, gpu: Gpu, error: str) -> None:
        """Count an error of the GPU itself, as opposed to a job that is too large or a recipe that is wrong."""
        gpu.errors, gpu.error = gpu.errors + 1, error
        gpu.avoided_until_s = trio.current_time() + SUSPENSION_S

    def note_use(self, gpu: Gpu, use: DeviceUse, *, is_warm_up: bool) -> None:
        """Record a worker's report. That of a warm-up says where training would run."""
        if use.device == "cuda":
            gpu.errors, gpu.avoided_until_s = 0, -math.inf
            several = f", one of {len(self._gpus)}" if len(self._gpus) > 1 else ""
            self.show("cuda", f"{gpu.label}{several}: {use.detail}")
            return
        if use.has_gpu_failed:
            self.note_error(gpu, use.detail)
        is_refused = is_warm_up and self.setting == "cuda"
        self.show("none" if is_refused else use.device, use.detail, is_fault=is_refused or use.has_gpu_failed)

    def show(self, device: str, reason: str, *, is_fault: bool = False) -> None:
        """Set what `status` shows, and log a change."""
        if self.setting == "cpu" or (device, reason) == (self.device, self.reason):
            return
        if is_fault or device != self.device:
            _log.log(logging.WARNING if is_fault else logging.INFO, "training device: %s (%s)", device, reason)
        self.device, self.reason = device, reason
