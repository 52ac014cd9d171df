"""Samples the memory and the CPU time of a group of processes, from /proc."""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


@dataclass(slots=True)
class ProcessUsage:
    """The peak of the processes' summed memory, without mapped files, and each process's CPU time."""

    processes: list[int] = field(default_factory=list)
    private_bytes: int = 0
    cpu_s: dict[int, float] = field(default_factory=dict)

    def sample_processes(self) -> None:
        private_bytes = 0
        for pid in self.processes:
            with suppress(OSError, KeyError):  # it has just ended
                lines = (line.partition(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
                sizes = {name: 1024 * int(value.split()[0]) for name, _, value in lines if name.startswith("Rss")}
                private_bytes += sizes["RssAnon"] + sizes["RssShmem"]
                user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
                self.cpu_s[pid] = (int(user) + int(system)) / _TICKS_PER_S
        self.private_bytes = max(self.private_bytes, private_bytes)


def child_processes(pid: int) -> Iterator[int]:
    """The direct children of a process; none if it has ended."""
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # a thread that ends must not hide the others' children
                yield from map(int, (thread / "children").read_text().split())


def process_tree(pid: int) -> Iterator[int]:
    """A process and all its descendants."""
    yield pid
    for child in child_processes(pid):
        yield from process_tree(child)
