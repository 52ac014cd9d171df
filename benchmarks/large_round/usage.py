"""Samples the memory, CPU time and disk use of each site of a testnet, from /proc and from its home."""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


@dataclass(slots=True)
class SiteUsage:
    """One site's peaks, summed over its processes. Only resident memory includes mapped files."""

    home: Path
    processes: list[int] = field(default_factory=list)
    private_bytes: int = 0
    resident_bytes: int = 0
    disk_bytes: int = 0
    cpu_s: dict[int, float] = field(default_factory=dict)

    def sample_processes(self) -> None:
        private_bytes = resident_bytes = 0
        for pid in self.processes:
            with suppress(OSError, KeyError):  # it has just ended
                lines = (line.partition(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
                sizes = {name: 1024 * int(value.split()[0]) for name, _, value in lines if name.startswith("Rss")}
                private_bytes += sizes["RssAnon"] + sizes["RssShmem"]
                resident_bytes += sum(sizes.values())
                user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
                self.cpu_s[pid] = (int(user) + int(system)) / _TICKS_PER_S
        self.private_bytes = max(self.private_bytes, private_bytes)
        self.resident_bytes = max(self.resident_bytes, resident_bytes)

    def sample_disk(self) -> None:
        """Hard links to one file count once."""
        sizes = {}
        for folder, _, names in os.walk(self.home):
            for name in names:
                with suppress(OSError):
                    status = Path(folder, name).lstat()
                    sizes[status.st_ino] = 512 * status.st_blocks
        self.disk_bytes = max(self.disk_bytes, sum(sizes.values()))


def assign_processes(sites: Sequence[SiteUsage], root: int) -> None:
    """Find each site's processes below `root`: those that log into its home, and their descendants.

    A testnet forks all nodes and workers from one launcher, so the process tree alone does not tell the site.
    """
    for site in sites:
        site.processes = []

    def visit(pid: int, inherited: SiteUsage | None) -> None:
        with suppress(OSError):
            log = Path(f"/proc/{pid}/fd/2").readlink()
            inherited = inherited or next((site for site in sites if log.is_relative_to(site.home)), None)
        if inherited is not None:
            inherited.processes.append(pid)
        for child in child_processes(pid):
            visit(child, inherited)

    visit(root, None)


def child_processes(pid: int) -> Iterator[int]:
    """The direct children of a process; none if it has ended."""
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # a thread that ends must not hide the others' children
                yield from map(int, (thread / "children").read_text().split())
