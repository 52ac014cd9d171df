"""The process between bflnode and a recipe: `python -I -S supervisor.py PARENT_ID WORK_FOLDER COMMAND...`.

When the recipe exits, the parent dies or SIGTERM arrives, it kills all of the recipe's processes and deletes the work
folder. A thread in the recipe could not do that while native code holds the interpreter lock. Uses only the standard
library. Exits with the recipe's status, or 128 plus the number of the signal that ended it.
"""

import ctypes
import os
import shutil
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

POLL_S = 0.25
"""How often to check the parent. The kernel's parent-death signal follows a thread, which may end earlier."""

TRACEBACK_S = 1.0
"""Time for an interrupted recipe to print its stack."""

_PR_SET_CHILD_SUBREAPER = 36

_SIGNALS = (signal.SIGTERM, signal.SIGCHLD)


def prepare() -> None:
    """Make this process a supervisor. Its child must then unblock all signals, and lead a process group."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # orphaned descendants become our children
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def supervise(child: int, has_parent: Callable[[], bool], work: str) -> int:
    """Wait until the child ends or must end, clean up, and return its exit status."""
    try:
        return _wait(child, has_parent)
    finally:
        kill_descendants()
        shutil.rmtree(work, ignore_errors=True)


def _wait(child: int, has_parent: Callable[[], bool]) -> int:
    while has_parent():
        received = signal.sigtimedwait(_SIGNALS, POLL_S)
        ended, status = os.waitpid(child, os.WNOHANG)
        if ended:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code
        if received is not None and received.si_signo == signal.SIGTERM:
            break
    with suppress(OSError):
        os.killpg(child, signal.SIGUSR1)
        signal.sigtimedwait({signal.SIGCHLD}, TRACEBACK_S)
    return 0


def kill_descendants() -> None:
    """Kill one generation after another, including processes that left the process group."""
    while children := _children():
        for child in children:
            with suppress(PermissionError):  # another user's process exits when its input closes
                os.kill(child, signal.SIGKILL)
        for child in children:
            os.waitpid(child, 0)


def _children() -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        with suppress(OSError, IndexError):
            if (
                entry.name.isdigit()
                and int((entry / "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid()
            ):
                found.append(int(entry.name))
    return found


if __name__ == "__main__":
    parent, folder, *command = sys.argv[1:]
    prepare()
    runner = os.posix_spawn(command[0], command, os.environ, setpgroup=0, setsigmask=())
    sys.exit(supervise(runner, lambda: os.getppid() == int(parent), folder))
