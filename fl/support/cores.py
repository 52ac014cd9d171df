"""The number of cores that a process may use: by its affinity, its cgroup's CPU quota (v1 or v2), and its own limit."""

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from .cgroups import CGROUP_ROOT, OWN_CGROUPS, cgroup_folders

_QUOTA_FILES = {1: ("cpu.cfs_quota_us", "cpu.cfs_period_us"), 2: ("cpu.max",)}

_limit = 0


def limit_cores(limit: int) -> None:
    """Cap `usable_cores` for this whole process; 0 removes the cap."""
    global _limit
    _limit = limit


def core_limit() -> int:
    """The cap of this process, which it passes on to its workers."""
    return _limit


def usable_cores(cgroups: Path = OWN_CGROUPS, root: Path = CGROUP_ROOT) -> int:
    """At least 1. A fractional quota is rounded up, so that all of it can be used."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    cores = min(cores, _limit or cores)
    return 1 if cores == 1 else min([cores, *_quotas(cgroups, root)])


def _quotas(cgroups: Path, root: Path) -> Iterator[int]:
    """The quotas of this process's cgroup and its ancestors in cores, as far as they can be read."""
    for version, folder in cgroup_folders("cpu", cgroups, root):
        with suppress(OSError, ValueError):  # version 2 writes "no limit" as "max", and version 1 as -1
            words = " ".join((folder / name).read_text(encoding="ascii") for name in _QUOTA_FILES[version]).split()
            quota_us, period_us = map(int, words)
            if quota_us > 0 and period_us > 0:
                yield math.ceil(quota_us / period_us)
