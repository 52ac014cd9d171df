"""A machine with several `strict_gpu` devices, under CUDA's rules for processes.

A process keeps the GPU that it first used. A fatal error breaks its context for good, and so does a fork. The machine
is a folder, so that a test can change the conditions of other processes and see their use of each GPU.
"""

import os
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from bflnode.fl.train import local
from bflnode.node.workers import main
from bflnode.node.workers.launcher_messages import StartProcess
from bflnode.node.workers.start import ForkedWorker
from tests.fork_server import fork_server
from tests.strict_gpu import StrictGpu

CONDITIONS = {
    "unsupported": "CUDA error: no kernel image is available for execution on the device",
    "occupied": "CUDA error: out of memory",
    # The others spare the single number of a GPU test.
    "small": "CUDA out of memory. Tried to allocate 12.34 GiB.",
    "crashing": "CUDA error: an illegal memory access was encountered",
    "crashing once": "CUDA error: uncorrectable ECC error encountered",
}


class Machine:
    def __init__(self, folder: Path, count: int) -> None:
        self.folder, self.count = folder, count
        self._context: tuple[int, str] | None = None
        self._fatal = ""

    def set(self, condition: str, gpu: int = 0) -> None:
        """Give a GPU one of `CONDITIONS`, or "" to repair it."""
        (self.folder / f"gpu-{gpu}").write_text(condition)

    def users(self, gpu: int = 0) -> list[int]:
        """The processes that have moved a model or data to a GPU, successfully or not, in order."""
        file = self.folder / f"gpu-{gpu}-users"
        return list(dict.fromkeys(map(int, file.read_text().split()))) if file.exists() else []

    @contextmanager
    def installed(self):
        """Connect this thread to the machine, and yield its `StrictGpu`."""
        with pytest.MonkeyPatch.context() as patch, StrictGpu(self._use).installed() as gpu:
            patch.setenv("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(self.count))))
            patch.setattr(local, "_fault_of_gpu", local._until_passed(local._fault_of_gpu.__wrapped__))
            patch.setattr(local, "_last_fault", local._NO_GPU)
            yield gpu

    async def start_worker(self, socket: Path, log: Path) -> ForkedWorker:
        """A `StartWorker` for worker processes on this machine."""
        arguments = (str(self.folder), str(self.count), str(socket))
        request = StartProcess("worker", "tests.simulated_gpu:run_worker", arguments, str(log))
        return ForkedWorker(await trio.to_thread.run_sync(lambda: fork_server().client.start(request)))

    def _use(self, *, is_test: bool) -> None:
        self._context = self._context or (os.getpid(), os.environ["CUDA_VISIBLE_DEVICES"].partition(",")[0])
        owner, gpu = self._context
        if owner != os.getpid():
            raise RuntimeError("Cannot re-initialize CUDA in forked subprocess")
        file = self.folder / f"gpu-{gpu}"
        condition = file.read_text() if file.exists() else ""
        if not is_test:
            with (self.folder / f"gpu-{gpu}-users").open("a") as users:
                users.write(f"{owner}\n")
            if condition.startswith("crashing"):
                self._fatal = CONDITIONS[condition]
            if condition == "crashing once":
                file.unlink()
        if self._fatal or condition in ("unsupported", "occupied") or (condition == "small" and not is_test):
            raise RuntimeError(self._fatal or CONDITIONS[condition])


def run_worker(arguments) -> int:
    folder, count, *rest = arguments
    with Machine(Path(folder), int(count)).installed():
        return main.main(rest)
