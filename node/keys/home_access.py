"""Ownership and permissions of a home or a testnet's folder: only its owner opens it and runs commands there."""

import os
import pwd
import shlex
import stat
from contextlib import suppress
from pathlib import Path

from bflnode.node.support.private_files import close_to_others

_OWN_FOLDERS = ("data", "config")
"""A node creates these itself, whereas its top folder may be a mount point that belongs to anybody."""

_ROOT = 0


def other_owner(root: Path) -> int | None:
    """The id of the user who owns a home or an existing folder, unless this process may use it.

    Root can write anywhere, but the owner cannot read the private files that root leaves. Volumes of containers and
    disks without permissions belong to root or are writable by all, and have no such owner.
    """
    found = list(filter(None, (_status(root / name) for name in _OWN_FOLDERS)))
    status = max(found, key=lambda one: one.st_uid != _ROOT) if found else _status(root)
    if status is None or status.st_uid == os.geteuid() or status.st_mode & stat.S_IWOTH:
        return None
    is_for_our_group = status.st_mode & stat.S_IWGRP and status.st_gid in (os.getegid(), *os.getgroups())
    return None if is_for_our_group and (status.st_uid == _ROOT or not found) else status.st_uid


def refusal_text(folder: Path, owner: int) -> str:
    """The error for a folder of `other_owner`. A container's user may have no name."""
    try:
        name = pwd.getpwuid(owner).pw_name
    except KeyError:
        name = f"#{owner}"
    return (
        f"{folder} belongs to the user {name}, who could not read files that you write there: run this command as "
        f"that user, with `sudo -u {shlex.quote(name)}` before it, or use a folder of your own"
    )


def foreign_parent(root: Path) -> tuple[Path, int] | None:
    """The folder in which a missing home would be created, and its owner, if another user has prepared it.

    In root's folders, the system refuses other users by itself.
    """
    parent = next(one for one in root.absolute().parents if _status(one) is not None)
    owner = other_owner(parent)
    return None if owner in (None, _ROOT) else (parent, owner)


def make_top_folder(root: Path) -> None:
    """Create or close the folder of a new home or testnet. Raises `OSError`."""
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    close_top_folder(root, is_logged=False)


def close_top_folder(root: Path, *, is_logged: bool = True) -> None:
    """`close_to_others` for a home's top folder, unless others need it. Its private folders are closed separately."""
    with suppress(OSError):
        status = root.stat()
        if not status.st_mode & stat.S_IRWXO or _is_shared(root.resolve(), status):
            return
        groups = {one.st_gid for one in map(_status, root.iterdir()) if one is not None and _is_for_group(one)}
        if not groups:
            close_to_others([root], is_logged=is_logged)
        elif groups == {status.st_gid}:  # that group needs the way through this folder
            root.chmod(stat.S_IMODE(status.st_mode) & ~stat.S_IRWXO)


def _is_shared(folder: Path, status: os.stat_result) -> bool:
    """Whether a folder is more than a node's home: /tmp, /srv, the user's own home directory, or used by others."""
    if status.st_mode & stat.S_ISVTX or folder.parent == folder.parent.parent:
        return True
    with suppress(RuntimeError):  # a service's user may have none
        if Path.home().resolve().is_relative_to(folder):
            return True
    return any(entry.lstat().st_uid not in (status.st_uid, _ROOT) for entry in folder.iterdir())


def _is_for_group(status: os.stat_result) -> bool:
    """Whether a folder's group may enter it and others may not, which is somebody's intention."""
    return stat.S_ISDIR(status.st_mode) and bool(status.st_mode & stat.S_IXGRP) and not status.st_mode & stat.S_IRWXO


def _status(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except OSError, ValueError:  # the caller's own use of the path reports the cause
        return None
