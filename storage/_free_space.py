"""The free space of a disk."""

import shutil
from pathlib import Path

UNLIMITED_BYTES = 2**62
"""Stands for the free space of a disk without a size limit."""


def free_bytes(path: Path) -> int:
    """The bytes that this user may still write; raises `OSError`.

    A disk without a size limit, such as ramfs, reports no blocks at all, and has `UNLIMITED_BYTES`.
    """
    usage = shutil.disk_usage(path)
    return usage.free if usage.free or usage.total else UNLIMITED_BYTES
