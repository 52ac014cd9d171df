"""Runs `bflnode_side` in a process of its own, with the packages of a checkout, and samples the nodes' memory."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import click

from benchmarks.process_usage import ProcessUsage, process_tree
from bflnode.storage.home_lock import running_pid
from tests.partitions.namespaces import Machine

ROOT = Path(__file__).resolve().parents[2]
SAMPLE_S = 0.2
MIB = 2**20


@dataclass(frozen=True, slots=True)
class Side:
    """A version of bflnode in an open or a private network. Another `checkout` must be installed in its `.venv`."""

    checkout: Path = ROOT
    is_private: bool = False


def run_side(
    side: Side, folder: Path, environment: Path, *, sites: int, rounds: int, hosts: Sequence[Machine]
) -> tuple[list[str], float, float]:
    """Run the app in `folder/app`.

    Returns:
        The sites' partitions; the largest peak resident size of a daemon, in MiB; and the peak of the summed memory of
        all daemons, workers and recipes, without mapped files, in MiB per site.
    """
    python = sys.executable if side.checkout == ROOT else side.checkout / ".venv" / "bin" / "python"
    keepers = [(host.number, host.keeper.pid) for host in hosts]
    request = json.dumps([str(folder), str(environment), sites, rounds, side.is_private, keepers])
    command = [python, "-P", Path(__file__).with_name("one_run.py"), request]
    usage, daemon_bytes = ProcessUsage(), 0
    with subprocess.Popen(command, env=os.environ | {"PYTHONPATH": str(side.checkout)}) as process:
        try:
            while process.poll() is None:
                time.sleep(SAMPLE_S)
                if (folder / "shards.json").exists():
                    usage.processes = list(process_tree(process.pid))[1:]
                    usage.sample_processes()
                    homes = json.loads((folder / "shards.json").read_text())
                    daemon_bytes = max(daemon_bytes, *(_daemon_peak_bytes(Path(home)) for home in homes))
        finally:
            process.terminate()
    if process.returncode:
        raise click.ClickException(f"the run of {side.checkout} has failed: use --keep, and see the logs")
    shards = list(json.loads((folder / "shards.json").read_text()).values())
    return shards, daemon_bytes / MIB, usage.private_bytes / sites / MIB


def _daemon_peak_bytes(home: Path) -> int:
    with suppress(OSError, IndexError):  # it is not running
        return 1024 * int(Path(f"/proc/{running_pid(home)}/status").read_text().partition("VmHWM:")[2].split()[0])
    return 0
