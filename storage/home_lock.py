"""One node for each home folder: an advisory lock on `<home>/lock` that names its holder.

The lock is the kernel's (`flock`), so it ends with the process however that dies; the pid in the file is for people
and for commands that ask whether a node runs. It is an id of the holder's own container: who wants to signal the holder
asks `find_holder`. The lock holds between processes of one machine. A child made by a bare fork would share it; ours
are spawned, and Python closes the descriptor on exec.
"""

import errno
import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Self

from .durable import is_present
from .errors import InUseError, StorageError, disk_errors, from_os_error
from .known_process import KnownProcess, find_locker

LOCK_FILE = "lock"

ATTEMPTS = 5
"""Times to try for a lock with a name: `running_pid` holds it for microseconds, which must not stop a start."""

ATTEMPT_INTERVAL_S = 0.02

PATIENCE_S = 5.0
"""How long a process may take between locking a home and writing down its pid: a busy machine may stop it there."""

COMMAND_PATIENCE_S = 60.0
"""How long a starting node waits for a command that uses its home: seconds as a rule, more on a busy machine."""

MAX_PID_BYTES = 32
"""Most bytes read from the lock file as a pid, which has at most seven digits on Linux."""

NODE_MARK = b"node\n"
"""What follows them where a node holds the lock, and no command that uses its home for a while."""


class HomeLock:
    """Holds the lock of a home folder until `release`, or the end of the process.

    Attributes:
        path: the lock file.
    """

    def __init__(self, home: Path, *, is_node: bool = False) -> None:
        """Take the lock of `home`, which is made if it doesn't exist.

        Args:
            home: the folder.
            is_node: whether this process is the home's node, and no command that reads or changes it for a while.

        Raises:
            InUseError: another process has it.
            StorageError: the file can't be made, locked or written.
        """
        self.path = home / LOCK_FILE
        try:
            home.mkdir(parents=True, exist_ok=True)
            # Not through a link: what a folder of somebody else's leads to would be emptied.
            self._descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise from_os_error(self.path, "opening the lock of this home", error) from error
        try:
            self._lock(is_node=is_node)
            os.ftruncate(self._descriptor, 0)
            self._write_note(_note(os.getpid(), is_node=is_node))
        except OSError as error:
            os.close(self._descriptor)
            raise from_os_error(self.path, "locking this home", error) from error
        except InUseError:
            os.close(self._descriptor)
            raise

    def _lock(self, *, is_node: bool) -> None:
        for attempt in _attempts(COMMAND_PATIENCE_S if is_node else PATIENCE_S):
            if _try_lock(self._descriptor, fcntl.LOCK_EX):
                return
            pid = _read_pid(self._descriptor)
            is_command = not os.pread(self._descriptor, 2 * MAX_PID_BYTES, 0).endswith(NODE_MARK)
            if pid is not None and attempt >= ATTEMPTS and not (is_node and is_command):
                break
        if pid is None:
            raise _in_use(self.path.parent, "another process", "Stop it or choose another home")
        holder = find_locker(self.path, pid)
        if holder is None:
            raise _held_elsewhere(self.path.parent, pid)
        remedy = f"Stop that node (kill {holder.pid}) or choose another home"
        if is_command:
            remedy = "Try again when that command has ended"
        raise _in_use(self.path.parent, f"process {holder.pid}", remedy)

    def _write_note(self, note: bytes) -> None:
        """Name the holder, where there is room for it: on a full disk a home has to be locked to make some."""
        try:
            os.pwrite(self._descriptor, note, 0)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise

    def release(self) -> None:
        """Give the lock back; a second call does nothing."""
        if self._descriptor < 0:
            return
        os.ftruncate(self._descriptor, 0)
        os.close(self._descriptor)
        self._descriptor = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


def is_same_file(path: Path, earlier: os.stat_result) -> bool:
    """Whether a path still leads to a file that this process holds open. A disk error is not a deletion."""
    try:
        return os.path.samestat(path.stat(), earlier)
    except OSError as error:
        return error.errno not in (errno.ENOENT, errno.ENOTDIR)


def is_read_only(folder: Path) -> bool:
    """Whether a folder's file system is mounted read-only, as backups and snapshots are."""
    return bool(os.statvfs(folder).f_flag & os.ST_RDONLY)


@contextmanager
def lock_to_read(home: Path) -> Iterator[None]:
    """Keep a home from being changed while it is read. One that is mounted read-only may be read by others meanwhile.

    Raises:
        InUseError: another process has it.
        StorageError: the lock file can't be made or read.
    """
    path = home / LOCK_FILE
    with ExitStack() as stack:
        if not is_read_only(home):
            stack.enter_context(HomeLock(home))
        elif is_present(path):
            with disk_errors(path, "reading the lock of this home"):
                file = stack.enter_context(path.open("rb"))
                is_ours = _try_lock(file.fileno(), fcntl.LOCK_SH)
            if not is_ours:
                raise _in_use(home, "another process", "Stop it or try again")
        yield


def running_pid(home: Path) -> int | None:
    """The process that holds the lock of this home, or None if none does.

    Raises:
        StorageError: the lock file can't be read, or its holder didn't write its pid.
    """
    path = home / LOCK_FILE
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise from_os_error(path, "reading the lock of this home", error) from error
    try:
        for _ in _attempts(PATIENCE_S):
            if _try_lock(descriptor, fcntl.LOCK_SH):
                return None
            pid = _read_pid(descriptor)
            if pid is not None:
                return pid
    except OSError as error:
        raise from_os_error(path, "reading the lock of this home", error) from error
    finally:
        os.close(descriptor)
    raise StorageError(path, "locked by a process that left no pid in it", "Find it with `fuser` or `lsof` and stop it")


def is_node(home: Path, pid: int) -> bool:
    """Whether the process that holds the lock of this home is its node, in whatever stage.

    Raises:
        StorageError: the lock file can't be read.
    """
    path, note = home / LOCK_FILE, _note(pid, is_node=True)
    with disk_errors(path, "reading the lock of this home"), path.open("rb") as file:
        return file.read(len(note) + 1) == note


def find_holder(home: Path, pid: int) -> KnownProcess | None:
    """The process that holds the lock of this home, to be signalled; None once it has ended.

    Args:
        home: the folder.
        pid: what `running_pid` said: another process that has taken the lock meanwhile isn't meant.

    Raises:
        InUseError: it isn't ours to signal: it runs in another container, on another machine or as another user.
        StorageError: the lock file can't be read.
    """
    try:
        holder = find_locker(home / LOCK_FILE, pid)
    except OSError as error:
        raise from_os_error(home / LOCK_FILE, "reading the lock of this home", error) from error
    if running_pid(home) == pid:
        if holder is not None and holder.may_be_signalled():
            return holder
        raise _held_elsewhere(home, pid)
    return None


def _held_elsewhere(home: Path, pid: int) -> InUseError:
    return _in_use(home, f"process {pid} of another container or machine, or of another user", "Stop it there")


def _in_use(home: Path, holder: str, remedy: str) -> InUseError:
    return InUseError(home, f"this home is in use by {holder}", remedy, holder)


def _attempts(patience_s: float) -> Iterator[int]:
    """Numbers from 1 on, with a pause between them, until the time is up."""
    end_s = time.monotonic() + patience_s
    for attempt in count(1):
        yield attempt
        if time.monotonic() > end_s:
            return
        time.sleep(ATTEMPT_INTERVAL_S)


def _try_lock(descriptor: int, operation: int) -> bool:
    try:
        fcntl.flock(descriptor, operation | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _note(pid: int, *, is_node: bool) -> bytes:
    """What the lock file says of its holder; the mark is behind what version 0.1 reads."""
    text = f"{pid}\n".encode()
    return text.ljust(MAX_PID_BYTES) + NODE_MARK if is_node else text


def _read_pid(descriptor: int) -> int | None:
    text = os.pread(descriptor, MAX_PID_BYTES, 0).strip()
    return int(text) if text.isdigit() else None
