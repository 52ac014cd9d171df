"""Measures the CPU time of four queries, and a node's memory ten minutes after a task, beside another version.

    python -m benchmarks.idle_node OLD/.venv/bin/bflnode

Each side is one node from `bflnode start` that has trained two rounds on the digits, with its baseline. A testnet's
forked processes would share their pages. Both sides of a pair run each query at once. Memory is the anonymous resident
memory of the node and its descendants.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

QUERIES = {"task show 0 --home node0": 0, "model --home node0": 0, "testnet status .": 0, "status --home none": 1}
"""Each command with its exit code."""

TASK_POLLS, POLL_S = 60, 5


class Side(NamedTuple):
    program: Path
    folder: Path
    node: int


def started(program: Path, stack: ExitStack) -> Side:
    folder = Path(stack.enter_context(TemporaryDirectory(prefix="idle-")), "net")
    subprocess.check_output([program, "testnet", "init", "--validators", "1", "--rounds", "2", "-o", folder])
    log = stack.enter_context((folder / "output").open("wb"))
    node = stack.enter_context(subprocess.Popen([program, "start", "--home", folder / "node0"], stdout=log, stderr=log))
    stack.callback(node.terminate)
    return Side(program, folder, node.pid)


def wait_for_scores(side: Side) -> None:
    for _ in range(TASK_POLLS):
        if any(b"local-only" in path.read_bytes() for path in side.folder.glob("node0/data/own/*.scores")):
            return
        time.sleep(POLL_S)
    raise SystemExit(f"the task has not finished:\n{(side.folder / 'output').read_text()}")


def query_cpu_s(pair: Sequence[Side], query: str) -> list[float]:
    quiet = subprocess.DEVNULL
    runs = [subprocess.Popen([one.program, *query.split()], cwd=one.folder, stdout=quiet, stderr=quiet) for one in pair]
    ended = [os.wait4(run.pid, 0) for run in runs]
    if (codes := {os.waitstatus_to_exitcode(status) for _, status, _ in ended}) != {QUERIES[query]}:
        raise SystemExit(f"`bflnode {query}` has ended with {codes}")
    return [usage.ru_utime + usage.ru_stime for _, _, usage in ended]


def memory_mib(process: int) -> float:
    folder = Path("/proc", str(process))
    own = sum(map(int, re.findall(r"RssAnon:\s+(\d+)", (folder / "status").read_text()))) / 1024
    children = (child for path in folder.glob("task/*/children") for child in path.read_text().split())
    return own + sum(memory_mib(int(child)) for child in children)


def show(label: str, pairs: Sequence[Sequence[float]]) -> None:
    own, other = map(statistics.median, zip(*pairs, strict=True))
    ratios = [ours / theirs for ours, theirs in pairs]
    spread = f"{statistics.median(ratios):.2f}, from {min(ratios):.2f} to {max(ratios):.2f}"
    print(f"{label}: {own:.2f} against {other:.2f}; ratio {spread}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="another version's `bflnode`")
    parser.add_argument("--pairs", type=int, default=3, help="repetitions")
    parser.add_argument("--minutes", type=float, default=10, help="from the task's end until memory is measured")
    options = parser.parse_args()
    programs = Path(sys.executable).with_name("bflnode"), options.other.absolute()
    with ExitStack() as stack:
        pairs = [[started(program, stack) for program in programs] for _ in range(options.pairs)]
        for pair in pairs:
            for side in pair:
                wait_for_scores(side)
        due_s = time.monotonic() + 60 * options.minutes
        for query in QUERIES:
            show(f"`{query}`, CPU s", [query_cpu_s(pair, query) for pair in pairs])
        time.sleep(max(0, due_s - time.monotonic()))
        show("memory, MiB", [[memory_mib(side.node) for side in pair] for pair in pairs])


if __name__ == "__main__":
    main()
