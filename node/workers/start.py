"""Starts a worker process: forks it from a testnet's launcher if there is one, and otherwise spawns it.

A fork shares torch with its siblings and is ready at once; see `launcher`. `handle` decides when to start and kill.
"""

import contextlib
import logging
import os
import re
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

import trio

from bflnode.fl.support.cores import core_limit
from bflnode.storage.known_process import KnownProcess

from .code_stamp import REPLACED, RESTART, code_stamp
from .handle import StartWorker, WorkerError, WorkerProcess
from .launcher_client import LAUNCHER_VARIABLE, LauncherClient
from .launcher_messages import LauncherError

_log = logging.getLogger(__name__)

IDLE_NICENESS = 19
"""The lowest priority of a session: it gets 1.5 % of a CPU that another session wants."""


@dataclass(slots=True)
class SpawnedWorker:
    """A worker that is this process' own child."""

    process: trio.Process

    @property
    def pid(self) -> int:
        """Its process id."""
        return self.process.pid

    def kill(self) -> None:
        """Send SIGKILL; does nothing when it has ended."""
        self.process.kill()

    def has_ended(self) -> bool:
        """Whether it has ended; doesn't wait."""
        return self.process.poll() is not None

    async def wait(self) -> str:
        """Wait until it has ended; how it ended."""
        status = await self.process.wait()
        if status == -signal.SIGKILL:
            return "killed by signal 9: by a user, or by the kernel for lack of memory"
        return f"killed by signal {-status}" if status < 0 else f"exit status {status}"


@dataclass(slots=True)
class ForkedWorker:
    """A worker that is a child of the launcher."""

    pid: int
    _process: KnownProcess = field(init=False)

    def __post_init__(self) -> None:
        self._process = KnownProcess(self.pid)

    def kill(self) -> None:
        """Send SIGKILL; does nothing when it has ended."""
        self._process.signal(signal.SIGKILL)

    def has_ended(self) -> bool:
        """Whether it has ended; doesn't wait."""
        return self._process.wait(0)

    async def wait(self) -> str:
        """Wait until it has ended; how it ended is known to the launcher alone, which reaps it."""
        await trio.lowlevel.wait_readable(self._process)
        return (
            "run/launcher.log in the testnet's folder has its exit status; -9 means that it was killed by a user, or "
            "by the kernel for lack of memory"
        )


def worker_starter(threads: int = 1, niceness: int = 0) -> StartWorker:
    """The start function for `handle.make_worker`, with the number of torch threads and the priority.

    The launcher is the one named by the environment variable `LAUNCHER_VARIABLE`; if it is gone, workers
    are spawned. Workers inherit this process's `core_limit`. After an update in place, no worker starts: its code
    would differ from the node's.
    """
    loaded = code_stamp()

    async def start(socket_path: Path, log_path: Path) -> WorkerProcess:
        if code_stamp() != loaded:
            raise WorkerError(f"{REPLACED}, so it starts no worker process: {RESTART}")
        worker = await start_anyhow(socket_path, log_path)
        # It may have ended, which its trainer will notice, or belong to a launcher with more privileges than this node.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            inherited = os.getpriority(os.PRIO_PROCESS, worker.pid)
            if niceness > inherited:  # only root may raise what `nice bflnode start` has lowered
                os.setpriority(os.PRIO_PROCESS, worker.pid, niceness)
        return worker

    async def start_anyhow(socket_path: Path, log_path: Path) -> WorkerProcess:
        arguments = (os.fspath(socket_path), "--threads", str(threads), "--aggregation-threads", str(core_limit()))
        launcher = os.environ.get(LAUNCHER_VARIABLE)
        if launcher:
            client = LauncherClient(Path(launcher))
            try:
                pid = await trio.to_thread.run_sync(client.start_worker, arguments, log_path)
                return ForkedWorker(pid)
            except (LauncherError, ProcessLookupError) as error:
                _log.warning("%s. Starting the worker process without it.", error)
        return await _spawn(arguments, log_path)

    return start


def set_idle_priority(worker: int, *, is_idle: bool) -> bool:
    """Give a worker, its descendants and its recipes only idle CPU time, or their fair share again.

    With autogroups, Linux divides the CPU between sessions, and a thread's priority counts only within its session.
    So both are set. Without privileges a thread cannot leave `SCHED_IDLE`, but a session's niceness can return to 0.

    Returns:
        False if the call must be repeated: the kernel accepts ten changes of autogroups per second.
    """
    policy, niceness = (os.SCHED_IDLE, IDLE_NICENESS) if is_idle else (os.SCHED_OTHER, 0)
    is_set = True
    processes = [worker, *_forked_supervisors(worker)]
    for process in processes:
        with contextlib.suppress(OSError):  # it has ended
            for thread in Path(f"/proc/{process}/task").iterdir():
                with contextlib.suppress(OSError):
                    processes += map(int, (thread / "children").read_text().split())
                with contextlib.suppress(OSError):
                    if (os.sched_getscheduler(int(thread.name)) == os.SCHED_IDLE) != is_idle:
                        os.sched_setscheduler(int(thread.name), policy, os.sched_param(0))
        is_set &= _set_session_niceness(process, niceness)
    return is_set


def _forked_supervisors(worker: int) -> list[int]:
    """The supervisors of a worker's forked recipes. They are not its children, but it holds a pidfd for each."""
    supervisors: list[int] = []
    with contextlib.suppress(OSError):  # it has ended
        for descriptor in Path(f"/proc/{worker}/fdinfo").iterdir():
            with contextlib.suppress(OSError):
                supervisors += map(int, re.findall(r"^Pid:\s+([1-9]\d*)", descriptor.read_text(), re.MULTILINE))
    return supervisors


def _set_session_niceness(process: int, niceness: int) -> bool:
    """Only a session that the process leads is changed; False if the kernel is busy."""
    path = Path(f"/proc/{process}/autogroup")
    try:
        if os.getsid(process) == process and path.read_text().split()[-1:] not in ([], [str(niceness)]):
            path.write_text(str(niceness))
    except OSError as error:  # it has ended, or the kernel has no autogroups
        return not isinstance(error, BlockingIOError)
    return True


async def _spawn(arguments: tuple[str, ...], log_path: Path) -> SpawnedWorker:
    with log_path.open("ab") as log:
        process = await trio.lowlevel.open_process(
            [sys.executable, "-P", "-m", "bflnode.node.workers.main", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,  # Ctrl-C in a terminal is for the node
        )
    return SpawnedWorker(process)
