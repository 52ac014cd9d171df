"""Linux system calls that some builds of Python do not wrap.

CPython includes a wrapper only if the headers on its build machine declare the call. Portable builds such as conda's
use old headers, so they lack `os.pidfd_open` even on a kernel that has it. All builds use this module instead.
"""

import ctypes
import errno
import os
from pathlib import Path

# Calls added since Linux 5.1 have the same number on x86-64, ARM, POWER, RISC-V and s390.
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434

_MAX_PID = 2**31 - 1

_SYNC_FILE_RANGE_WRITE = 2

_AT_FDCWD, _RENAME_EXCHANGE = -100, 2

_libc = ctypes.CDLL(None, use_errno=True)
_syscall = _libc.syscall
_syscall.restype = ctypes.c_long


def pidfd_open(pid: int) -> int:
    """Open a descriptor for a process, with the errors of `os.pidfd_open`."""
    if abs(pid) > _MAX_PID:  # the kernel would drop the high bits, and open another process
        raise OverflowError(f"{pid} is not a process id")
    return _call(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Signal the process of a descriptor, with the errors of `signal.pidfd_send_signal`."""
    _call(_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


def start_writeback(descriptor: int) -> None:
    """Start writing a file's changed pages to the disk, without waiting. A later fsync reports any error."""
    _libc.sync_file_range(descriptor, ctypes.c_int64(0), ctypes.c_int64(0), _SYNC_FILE_RANGE_WRITE)


def exchange_files(first: Path, second: Path) -> None:
    """Swap two names atomically. Raises `OSError` if one is missing, or if the system cannot do that."""
    if not hasattr(_libc, "renameat2"):  # glibc has it from 2.28 on
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    if _libc.renameat2(_AT_FDCWD, bytes(first), _AT_FDCWD, bytes(second), _RENAME_EXCHANGE):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), str(second))


def _call(*arguments: int) -> int:
    result: int = _syscall(*map(ctypes.c_long, arguments))
    if result >= 0:
        return result
    code = ctypes.get_errno()
    if code == errno.ENOSYS:
        raise OSError(code, "this kernel has no process descriptors (pidfd): use Linux 5.5 or later")
    raise OSError(code, os.strerror(code))
