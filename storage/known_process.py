"""Processes that may get a signal from here, and who holds a lock.

A process id means something in its own namespace only, of which each container has one, and only while its process
lives. So an id that was read from a file is a hint and no more: who holds the lock is seen at the kernel, and a signal
goes through a descriptor (pidfd) that stays with the process whoever uses its id next.
"""

import contextlib
import errno
import math
import os
import re
import select
import time
from pathlib import Path
from typing import Self

from .system_calls import pidfd_open, pidfd_send_signal

_PROC = Path("/proc")

_POLL_S = 0.02
"""Interval at which an older kernel is asked whether a process has ended."""

_FLOCK = re.compile(r"(?<!-> )FLOCK +ADVISORY +WRITE +(\d+) ([0-9a-f]+):([0-9a-f]+):(\d+) ")
"""How the kernel lists a lock: process, device (major and minor, hexadecimal) and number of the file.

After an arrow it is of somebody who waits for it."""


class KnownProcess:
    """A process of this namespace or of one inside it, and never another that uses its id after it.

    Attributes:
        pid: its process id here.
    """

    def __init__(self, pid: int) -> None:
        """Take hold of the process that has this id now.

        Raises:
            ProcessLookupError: there is none.
        """
        self.pid = pid
        self._descriptor = -1
        self._descriptor = pidfd_open(pid)

    def fileno(self) -> int:
        """A descriptor that is readable once the process has ended."""
        return self._descriptor

    def may_be_signalled(self) -> bool:
        """Whether it is ours to end: not where it belongs to another user."""
        try:
            self.signal(0)
        except PermissionError:
            return False
        return True

    def signal(self, number: int) -> None:
        """Send a signal; does nothing when the process has ended.

        Raises:
            PermissionError: it belongs to another user.
        """
        with contextlib.suppress(ProcessLookupError):
            pidfd_send_signal(self._descriptor, number)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Whether it has ended, after waiting so long for that; None waits for its end."""
        return bool(select.select([self], [], [], timeout_s if timeout_s is None else max(0.0, timeout_s))[0])

    def folder(self) -> Path:
        """Its folder in /proc, which has another number where /proc is that of another namespace."""
        return _PROC / self._ids()[0]

    def is_in_our_namespace(self) -> bool:
        """Whether ids that it names are ours too, and not those of a container that is seen from outside."""
        with type(self)(os.getpid()) as ourselves:
            return len(self._ids()) == len(ourselves._ids())

    def has_our_network(self) -> bool:
        """Whether an address of its machine's own (127.0.0.1) is the same here; not where we may not look."""
        try:
            return (self.folder() / "ns/net").samefile(_PROC / "self/ns/net")
        except OSError:
            return False

    def _ids(self) -> list[str]:
        """Its ids, from the namespace of /proc to its own; -1 once it has ended."""
        text = (_PROC / "self/fdinfo" / str(self._descriptor)).read_text(encoding="ascii")
        return _namespace_ids(text if "NSpid:" in text else _status(self.pid))  # fdinfo has them since Linux 5.5

    def close(self) -> None:
        """Let go of it; a second call does nothing."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def __del__(self) -> None:
        """Let go of it."""
        self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _PolledProcess(KnownProcess):
    """A process on a kernel without pidfd (before Linux 5.3), identified by its open folder in /proc.

    The folder stays with its process, so an id could be reused only between a check and the following signal.
    """

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._descriptor = -1
        self._descriptor = os.open(_PROC / str(pid), os.O_RDONLY | os.O_DIRECTORY)

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            if not self._has_ended():
                os.kill(self.pid, number)

    def wait(self, timeout_s: float | None = None) -> bool:
        end_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
        while not self._has_ended() and time.monotonic() < end_s:
            time.sleep(_POLL_S)
        return self._has_ended()

    def _has_ended(self) -> bool:
        status = _status(f"self/fd/{self._descriptor}")
        return not status or ("\nState:\tZ" in status and "\nThreads:\t1\n" in status)


def _status(process: int | str) -> str:
    """The status file of a process in /proc; empty if the process is gone."""
    try:
        return (_PROC / str(process) / "status").read_text(encoding="ascii", errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return ""


def _namespace_ids(text: str) -> list[str]:
    return text.partition("NSpid:")[2].partition("\n")[0].split() or ["-1"]


def _open_process(pid: int) -> KnownProcess:
    try:
        return KnownProcess(pid)
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.EPERM):  # older container runtimes refuse unknown calls with EPERM
            raise
        return _PolledProcess(pid)


def find_locker(path: Path, hint: int) -> KnownProcess | None:
    """The process that holds a `flock` on a file; None where none that is seen from here does.

    Args:
        path: the file.
        hint: the id that the process may have: what it wrote down itself.

    Raises:
        OSError: the file can't be looked at.
    """
    file = path.stat()
    for pid in dict.fromkeys((hint, *(pid for pid, number, _ in _locks(_PROC / "locks") if number == file.st_ino))):
        try:
            process = _open_process(pid)
        except OSError, OverflowError:  # there is none, or no process can have this id
            continue
        if _holds(process, file):
            return process
    return None


def _holds(process: KnownProcess, file: os.stat_result) -> bool:
    """Whether a process has the file open with a lock on it."""
    folder = process.folder()
    try:
        for descriptor in (folder / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):  # closed meanwhile
                if os.path.samestat(descriptor.stat(), file) and _locks(folder / "fdinfo" / descriptor.name):
                    return True
    except PermissionError:
        # Of another user, whose files we may not see. The kernel's list is for all, but some file systems (btrfs,
        # overlays) have another device there than in `stat`: then nothing is said for sure.
        return (int(folder.name), file.st_ino, file.st_dev) in _locks(_PROC / "locks")
    except FileNotFoundError, ProcessLookupError:  # it has ended
        pass
    return False


def _locks(path: Path) -> list[tuple[int, int, int]]:
    """The locks by `flock` that a file of /proc lists: process, number of the file, its device."""
    try:
        text = path.read_text(encoding="ascii")
    except FileNotFoundError:
        return []
    return [
        (int(pid), int(number), os.makedev(int(major, 16), int(minor, 16)))
        for pid, major, minor, number in _FLOCK.findall(text)
    ]
