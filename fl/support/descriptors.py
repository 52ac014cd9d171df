"""Separates a forked process from its parent's open files, whose read positions they would otherwise share."""

import fcntl
import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

_STANDARD_STREAMS = 3


@dataclass(frozen=True, slots=True)
class Descriptor:
    """An open file, socket or pipe that can be read.

    Attributes:
        number: the file descriptor.
        status: tells it from a later one with the same number.
        flags: with which it was opened.
        offset: a file's read position; None for a socket or a pipe.
    """

    number: int
    status: os.stat_result
    flags: int
    offset: int | None


def readable_descriptors() -> list[Descriptor]:
    """Those of this process, without the standard streams and character devices; raises `OSError`."""
    found = []
    for number in map(int, os.listdir("/dev/fd")):  # noqa: PTH208 - the entries are numbers
        with suppress(OSError):  # such as the listing's own, which is closed by now
            status, flags = os.fstat(number), fcntl.fcntl(number, fcntl.F_GETFL)
            if number < _STANDARD_STREAMS or flags & os.O_ACCMODE == os.O_WRONLY:
                continue
            if stat.S_ISREG(status.st_mode) or stat.S_ISBLK(status.st_mode):
                found.append(Descriptor(number, status, flags, os.lseek(number, 0, os.SEEK_CUR)))
            elif stat.S_ISSOCK(status.st_mode) or stat.S_ISFIFO(status.st_mode):
                found.append(Descriptor(number, status, flags, None))
    return found


def unshare(descriptors: Iterable[Descriptor]) -> None:
    """After a fork: open each file again at its position. Reading from any other descriptor fails from now on."""
    for one in filter(_is_still_open, descriptors):
        own = _reopened(one)
        os.dup2(own, one.number, inheritable=os.get_inheritable(one.number))
        os.close(own)


def _is_still_open(descriptor: Descriptor) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor.number), descriptor.status)
    except OSError:
        return False


def _reopened(descriptor: Descriptor) -> int:
    if descriptor.offset is not None:
        with suppress(OSError):
            own = os.open(f"/proc/self/fd/{descriptor.number}", descriptor.flags & (os.O_ACCMODE | os.O_APPEND))
            os.lseek(own, descriptor.offset, os.SEEK_SET)
            return own
    return os.open(os.devnull, os.O_WRONLY)  # a closed descriptor's number would soon belong to another file
