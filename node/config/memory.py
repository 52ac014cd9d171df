"""The memory that a process may use: the machine's, or the limit of its container or service (cgroup v1 or v2)."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bflnode.fl.support.cgroups import CGROUP_ROOT, OWN_CGROUPS, cgroup_folders

MEMINFO = Path("/proc/meminfo")

_FILES = {1: ("memory.limit_in_bytes", "memory.usage_in_bytes"), 2: ("memory.max", "memory.current")}

_UNLIMITED_BYTES = 2**62
"""Version 1 writes "no limit" as a number above this one."""


@dataclass(frozen=True, slots=True)
class Memory:
    """The size of a machine's memory or of a limit, and the part that is free or holds reclaimable page cache."""

    size_bytes: int
    available_bytes: int


def memory_limits(meminfo: Path = MEMINFO, cgroups: Path = OWN_CGROUPS, root: Path = CGROUP_ROOT) -> list[Memory]:
    """The machine's memory, and the limits of this process's cgroup and its ancestors, as far as they can be read."""
    found = []
    with suppress(OSError, ValueError, KeyError):
        kib = _counters(meminfo)
        found.append(Memory(1024 * kib["MemTotal:"], 1024 * kib["MemAvailable:"]))
    for version, folder in cgroup_folders("memory", cgroups, root):
        with suppress(OSError, ValueError, KeyError):  # also for the limit "max"
            limit, used = (int((folder / name).read_text(encoding="ascii")) for name in _FILES[version])
            counters, prefix = _counters(folder / "memory.stat"), "total_" if version == 1 else ""
            cache = counters[f"{prefix}active_file"] + counters[f"{prefix}inactive_file"]
            if limit < _UNLIMITED_BYTES:
                found.append(Memory(limit, max(0, min(limit, limit - used + cache))))
    return found


def _counters(file: Path) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, file.read_text(encoding="ascii").splitlines())}
