"""Disks without Unix permissions, such as exFAT or WSL's /mnt/c: all files have one mode, whatever chmod says."""

import os
import tempfile
from contextlib import suppress
from pathlib import Path

CAUSE = "has no Unix permissions (like exFAT, NTFS or WSL's /mnt/c)"
"""Completes a sentence about a disk."""


def lacks_permissions(path: Path) -> bool:
    """Whether a key would be open to others at a path, which need not exist. False if nothing can be written there."""
    from .private_files import rights_of_others  # which imports this module

    with suppress(OSError, StopIteration):
        place = Path(os.path.realpath(path))
        folder = next(one for one in (place, *place.parents) if one.is_dir())
        with tempfile.NamedTemporaryFile(prefix=".bflnode-", dir=folder) as probe:
            with suppress(OSError):
                os.fchmod(probe.fileno(), 0o600)
            return rights_of_others(Path(probe.name)) != 0
    return False


def closing_advice(path: Path, command: str, what: str = "it") -> str:
    """The next step for a secret file that others can read: the chmod `command`, if that has any effect."""
    if lacks_permissions(path):
        return f"its disk {CAUSE}, so move {what} to a disk that has them, and run `chmod -R go=` on it there"
    return f"run `{command}`"
