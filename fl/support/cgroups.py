"""The control groups (v1 or v2) whose limits apply to this process."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

OWN_CGROUPS = Path("/proc/self/cgroup")
CGROUP_ROOT = Path("/sys/fs/cgroup")


def cgroup_folders(controller: str, cgroups: Path, root: Path) -> Iterator[tuple[int, Path]]:
    """The version and folder of this process's cgroup for a controller, and of its ancestors.

    A folder need not exist: a container may see its own cgroup at the mount point, whatever its path.
    """
    with suppress(OSError, ValueError):
        for line in cgroups.read_text(encoding="utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers or controller in controllers.split(","):
                version, mount = (1, root / controller) if controllers else (2, root)
                for group in (Path(path), *Path(path).parents):
                    yield version, mount / group.relative_to("/")
