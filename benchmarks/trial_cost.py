"""Measures the CPU time, the peak memory and the peak disk use of one trial on real nodes.

    python -m benchmarks.trial_cost --data flights.csv --outcome outcome --architecture auto

All options go to `bflnode testnet run`. CPU time is summed over the command and all its descendants, read from /proc
four times a second. So is resident memory, without mapped files; pages that forked processes share count for each. The
whole folder's allocated blocks are summed every second in two ways: with each file once, and once per home that links
to it, which is the folder's size without the runner's hard links.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile

from benchmarks.process_usage import ProcessUsage, process_tree

SAMPLES_PER_S = 4


def folder_bytes(folder: Path) -> tuple[int, int]:
    """The size with and without the links between homes."""
    sizes: dict[tuple[tuple[str, ...], int], int] = {}
    for parent, folders, files in os.walk(folder):
        home = Path(parent).relative_to(folder).parts[:1]
        for name in folders + files:
            with suppress(OSError):
                status = os.lstat(f"{parent}/{name}")
                sizes[home, status.st_ino] = 512 * status.st_blocks
    return sum({inode: size for (_, inode), size in sizes.items()}.values()), sum(sizes.values())


def measure(options: Sequence[str], folder: Path, program: Path | None = None) -> dict[str, float]:
    """Run a trial in a new folder, with its progress on standard error. `program` is another version's `bflnode`."""
    command = [
        str(program or Path(sys.executable).with_name("bflnode")),
        "testnet",
        "run",
        *options,
        "--json",
        "--keep",
        str(folder),
    ]
    usage, sizes = ProcessUsage(), []
    with TemporaryFile() as output, subprocess.Popen(command, stdout=output) as trial:
        for sample in count():
            usage.processes = list(process_tree(trial.pid))
            usage.sample_processes()
            if sample % SAMPLES_PER_S == 0:
                sizes.append(folder_bytes(folder))
            if trial.poll() is not None:
                break
            time.sleep(1 / SAMPLES_PER_S)
        if trial.returncode:
            raise SystemExit(trial.returncode)
        output.seek(0)
        report = json.load(output)
    return {
        "cpu_s": round(sum(usage.cpu_s.values())),
        "wall_s": round(report["timings"]["total_s"]),
        "memory_mib": round(usage.private_bytes / 2**20),
        "peak_mib": round(max(linked for linked, _ in sizes) / 2**20),
        "peak_without_links_mib": round(max(unlinked for _, unlinked in sizes) / 2**20),
        "rounds": len(report["rounds"]),
        "rounds_with_accuracy": sum(line["post_accuracy"] is not None for line in report["rounds"]),
        "sites_with_verdict": sum(bool(site.get("verdict")) for site in report["models"].values()),
    }


if __name__ == "__main__":
    if not sys.argv[1:] or "--help" in sys.argv:
        print(__doc__)
    else:
        with TemporaryDirectory(prefix="trial-") as scratch:
            print(json.dumps(measure(sys.argv[1:], Path(scratch, "net")), indent=2))
