"""The number of cores that a process may use: by its affinity, its cgroup's CPU quota (v1 or v2), and its own limit."""

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

OWN_CGROUPS = Path("/proc/self/cgroup")
CGROUP_ROOT = Path("/sys/fs/cgroup")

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
    with suppress(OSError, ValueError):
        for line in cgroups.read_text(encoding="utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers:
                yield from _quotas_along(root, path, ("cpu.max",))
            elif "cpu" in controllers.split(","):
                yield from _quotas_along(root / "cpu", path, ("cpu.cfs_quota_us", "cpu.cfs_period_us"))


def _quotas_along(mount: Path, path: str, files: tuple[str, ...]) -> Iterator[int]:
    """A container may see its own cgroup at the mount point, whatever its path."""
    for group in (Path(path), *Path(path).parents):
        folder = mount / group.relative_to("/")
        with suppress(OSError, ValueError):  # version 2 writes "no limit" as "max", and version 1 as -1
            words = " ".join((folder / name).read_text(encoding="ascii") for name in files).split()
            quota_us, period_us = map(int, words)
            if quota_us > 0 and period_us > 0:
                yield math.ceil(quota_us / period_us)
