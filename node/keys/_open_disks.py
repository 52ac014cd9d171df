"""Disks without Unix permissions, such as exFAT or WSL's /mnt/c: all files have one mode, whatever chmod says."""

from pathlib import Path

from .private_files import _NO_PERMISSIONS, _lacks_permissions

CAUSE = _NO_PERMISSIONS
lacks_permissions = _lacks_permissions


def closing_advice(path: Path, command: str, what: str = "it") -> str:
    """The next step for a secret file that others can read: the chmod `command`, if that has any effect."""
    if lacks_permissions(path):
        return f"its disk {CAUSE}, so move {what} to a disk that has them, and run `chmod -R go=` on it there"
    return f"run `{command}`"
