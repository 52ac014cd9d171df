"""The memory that a process may use: the machine's, or the limit of its container or service (cgroup v1 or v2)."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

MEMINFO = Path("/proc/meminfo")
OWN_CGROUPS = Path("/proc/self/cgroup")
CGROUP_ROOT = Path("/sys/fs/cgroup")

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
    with suppress(OSError, ValueError):
        for line in cgroups.read_text(encoding="utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers:
                found += _limits(root, path, ("memory.max", "memory.current"), "")
            elif "memory" in controllers.split(","):
                found += _limits(root / "memory", path, ("memory.limit_in_bytes", "memory.usage_in_bytes"), "total_")
    return found


def _limits(mount: Path, path: str, files: tuple[str, str], prefix: str) -> Iterator[Memory]:
    """A container may see its own cgroup at the mount point, whatever its path."""
    for group in (Path(path), *Path(path).parents):
        folder = mount / group.relative_to("/")
        with suppress(OSError, ValueError, KeyError):  # also for the limit "max"
            limit, used = (int((folder / name).read_text(encoding="ascii")) for name in files)
            counters = _counters(folder / "memory.stat")
            cache = counters[f"{prefix}active_file"] + counters[f"{prefix}inactive_file"]
            if limit < _UNLIMITED_BYTES:
                yield Memory(limit, max(0, min(limit, limit - used + cache)))


def _counters(file: Path) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, file.read_text(encoding="ascii").splitlines())}
