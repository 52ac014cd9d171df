"""Files that are for their owner only: training data are often about people, and a machine has other users.

A folder protects all that is in it. Which ones they are is said by who lays them out: `Home.private` and
`Testnet.private`. On a disk without Unix permissions, all files have the mode of its mount, whatever chmod says.
"""

import contextlib
import fcntl
import logging
import os
import stat
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

_log = logging.getLogger(__name__)

CREDENTIALS_VARIABLE = "CREDENTIALS_DIRECTORY"
"""Where systemd says in which folder a service's credentials are."""

_OF_EVERYBODY, _OF_GROUP_AND_EVERYBODY = 0o007, 0o077

_WRITING_BY_OTHERS = 0o022

NO_PERMISSIONS = "has no Unix permissions (like exFAT, NTFS or WSL's /mnt/c)"
"""Completes a sentence about a disk."""

_warned_disks: set[int] = set()
"""The devices without permissions of which this process has warned."""


def make_private_folder(path: Path) -> None:
    """Make a folder that only its owner can look into, whatever the umask; one that is there is closed.

    Raises:
        OSError: it can't be made.
    """
    is_new = not path.exists()
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    if is_new:
        warn_of_open_disks([path])
    close_to_others([path])


def close_to_others(paths: Iterable[Path], *, is_logged: bool = True) -> None:
    """Take the rights of all but the owner from what every user may open, and say so in the log.

    What everybody may open was made so by the umask. A group that may and others that may not is somebody's intention
    and stays. What isn't there or isn't ours is left alone. A disk without permissions gets one warning.
    """
    closed = []
    for path in paths:
        with contextlib.suppress(OSError):
            status = path.stat()
            if not status.st_mode & _OF_EVERYBODY:
                continue
            with contextlib.suppress(OSError):
                path.chmod(stat.S_IMODE(status.st_mode) & ~_OF_GROUP_AND_EVERYBODY)
            if not path.stat().st_mode & _OF_EVERYBODY:
                closed.append(str(path))
            else:
                warn_of_open_disks([path])
    if closed and is_logged:
        _log.warning("every user of this machine could open %s: now only the owner can", ", ".join(closed))


def rights_of_others(path: Path) -> int:
    """The mode of a file of secrets if others than its owner may use it, else 0.

    A service's credentials lie in a folder that systemd makes for that service. It lets the service in by an access
    list, which a mode shows as rights of the group.

    At each mount, Kubernetes lets the pod's group (`fsGroup`) read and write a volume's files, and read secrets. So for
    a group of this process, an own file with mode 660 is closed again, and a read-only volume's or another user's
    file may be readable.

    Raises:
        OSError: there is no such file.
    """
    status = path.stat()
    mode = stat.S_IMODE(status.st_mode)
    credentials = os.environ.get(CREDENTIALS_VARIABLE, "")
    is_credential = credentials != "" and Path(credentials).resolve() in path.resolve().parents
    if not mode & (_OF_EVERYBODY if is_credential else _OF_GROUP_AND_EVERYBODY):
        return 0
    if mode & _OF_EVERYBODY or status.st_gid not in (os.getegid(), *os.getgroups()):
        return mode
    if status.st_uid != os.geteuid() or os.statvfs(path).f_flag & os.ST_RDONLY:
        return mode if mode & stat.S_IWGRP else 0
    if mode & stat.S_IWGRP:
        with contextlib.suppress(OSError):
            path.chmod(mode & ~_OF_GROUP_AND_EVERYBODY)
            if not path.stat().st_mode & _OF_GROUP_AND_EVERYBODY:
                _log.info("the group could open %s (mode %o): now only the owner can", path, mode)
                return 0
    return mode


def refused_mode(path: Path) -> int:
    """`rights_of_others`, except that a disk which opens all files to a group only causes a warning.

    Releases have made homes on such disks, and their owners cannot close the files. Raises `OSError`.
    """
    mode = rights_of_others(path)
    if mode and not mode & _OF_EVERYBODY and lacks_permissions(path):
        warn_of_open_disks([path])
        return 0
    return mode


def lacks_permissions(path: Path) -> bool:
    """Whether others could read or replace a key at a path, which need not exist. False if nothing can be written.

    A mount sets the modes of files and of folders separately, so this tries both.
    """
    with contextlib.suppress(OSError, StopIteration):
        place = Path(os.path.realpath(path))
        parent = next(one for one in (place, *place.parents) if one.is_dir())
        with tempfile.TemporaryDirectory(prefix=".bflnode-", dir=parent) as name:
            folder, key = Path(name), Path(name, "key")
            key.touch(mode=0o600)
            with contextlib.suppress(OSError):
                folder.chmod(0o700)
                key.chmod(0o600)
            return bool(key.stat().st_mode & _OF_GROUP_AND_EVERYBODY or folder.stat().st_mode & _WRITING_BY_OTHERS)
    return False


def is_on_open_disk(path: Path) -> bool:
    """Whether others have rights to an existing file or folder that its disk does not let the owner remove."""
    try:
        return bool(path.stat().st_mode & _OF_GROUP_AND_EVERYBODY) and lacks_permissions(path)
    except OSError:
        return False


def warn_of_open_disks(paths: Iterable[Path], *, again: bool = False) -> None:
    """Log a warning for each disk without permissions that holds one of the paths.

    Args:
        paths: private files or folders; missing ones are skipped.
        again: whether to repeat this process's earlier warnings, as a log file that was opened since needs.
    """
    if again:
        _warned_disks.clear()
    for path in paths:
        with contextlib.suppress(OSError):
            if (disk := path.stat().st_dev) not in _warned_disks and is_on_open_disk(path):
                _warned_disks.add(disk)
                _log.warning(
                    "Warning: the disk of %s %s, so other users of this machine may be able to read and change the "
                    "keys, data and models there. Use it only for throw-away trials, and move anything else to "
                    "another disk.",
                    path.parent,
                    NO_PERMISSIONS,
                )


def closing_advice(path: Path, command: str, what: str = "it") -> str:
    """The next step for a secret file that others can read: the chmod `command`, if that has any effect."""
    if lacks_permissions(path):
        return f"its disk {NO_PERMISSIONS}, so move {what} to a disk that has them, and run `chmod -R go=` on it there"
    return f"run `{command}`"


def is_open_to_all(path: Path) -> bool:
    """Whether every user of this machine can read a file, or open what is in a folder; those above may prevent it."""
    place = Path(os.path.realpath(path))
    try:
        modes = [found.stat().st_mode for found in (place, *place.parents)]
    except OSError:
        return False
    needed = stat.S_IXOTH if stat.S_ISDIR(modes[0]) else stat.S_IROTH
    return bool(modes[0] & needed) and all(mode & stat.S_IXOTH for mode in modes[1:])


@contextmanager
def exclusive_lock(descriptor: int) -> Iterator[None]:
    """Exclude other threads and processes that lock the same file or folder, and close the descriptor afterwards."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # a forked child may still have the descriptor
        os.close(descriptor)


def locked_folder(folder: Path) -> AbstractContextManager[None]:
    """Create a private folder if necessary, and return its lock. Raises `OSError`."""
    make_private_folder(folder)
    return exclusive_lock(os.open(folder, os.O_RDONLY | os.O_CLOEXEC))
