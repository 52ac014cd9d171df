"""An experiment on a Ray cluster of two hosts that loses one of them half-way.

Run with `python benchmarks/ray_hosts.py`. The hosts are network namespaces of this machine, which reach each other and
nothing else. The experiment has to give the same tables as on one processor; it is also counted what the second host
gets over its cable.

Recorded: the tables were the same, and Ray took 1.5 minutes to detect the loss.
"""

import csv
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.partitions.namespaces import Machine, Switch, is_inside, unshare_command

FILE = """
name = "hosts"
rounds = 24
clients = 8
architecture = "cnn/1x8x8/10"
[data]
samples = 1000
[training]
epochs = 40
device = "cpu"
[[methods]]
name = "fedper"
"""

TABLES = ("clients.csv", "rounds.csv", "payouts.csv")
PORT = 6379
JOBS = 2
"""On each host."""

ROUNDS_BEFORE = 6
"""The second host is lost after them."""

PATIENCE_S = 300


def main() -> None:
    """Play it, and say how it went."""
    if not is_inside():
        os.execvp("unshare", unshare_command([sys.executable, *sys.argv]))
    with tempfile.TemporaryDirectory(prefix="ray") as name, Switch(2) as switch:
        folder = Path(name)
        (folder / "file.toml").write_text(FILE)
        (folder / "ray_bootstrap_config.yaml").write_text("{}")  # else Ray asks clouds whose machine this is
        first, second = switch.machines
        hosts = [
            _start(first, folder, "--head", f"--port={PORT}", "--include-dashboard=false"),
            _start(second, folder, f"--address={first.address}:{PORT}"),
        ]
        try:
            _play(folder, switch)
        finally:
            for host in hosts:
                host.terminate()
                host.wait()


def _play(folder: Path, switch: Switch) -> None:
    first, second = switch.machines
    address = f"{first.address}:{PORT}"
    _wait_for(lambda: _nodes(first, folder, address) == len(switch.machines), "both hosts are in the cluster")
    before = _received_bytes(second)
    cluster = _experiment(first, folder, "there", "--ray", address, "--jobs", str(2 * JOBS))
    assert cluster.stdout is not None
    next(line for line in cluster.stdout if f"round {ROUNDS_BEFORE} of" in line)
    click.echo(f"in {ROUNDS_BEFORE} rounds the second host got {(_received_bytes(second) - before) / 1e6:.1f} MB")
    switch.unplug(second)
    lost_s = time.monotonic()
    rest = cluster.communicate(timeout=PATIENCE_S)[0]
    assert cluster.returncode == 0, rest
    click.echo(f"it ended {time.monotonic() - lost_s:.0f} s after the second host was lost")
    alone = _experiment(first, folder, "here")
    rest = alone.communicate(timeout=PATIENCE_S)[0]
    assert alone.returncode == 0, rest
    same = [_rows(folder / "here" / name) == _rows(folder / "there" / name) for name in TABLES]
    click.echo(f"the tables {'are the same' if all(same) else 'DIFFER'}")
    sys.exit(not all(same))


def _environment(folder: Path) -> dict[str, str]:
    nowhere = "http://127.0.0.1:9"
    quiet = {"RAY_USAGE_STATS_ENABLED": "0", "RAY_USAGE_STATS_REPORT_URL": nowhere}
    return {**os.environ, **quiet, "HOME": str(folder), "RAY_TMPDIR": str(folder), "OMP_NUM_THREADS": "1"}


def _start(machine: Machine, folder: Path, *options: str) -> "subprocess.Popen[bytes]":
    program = ("from ray.scripts.scripts import main; main()", "start", "--block", *options)
    places = (f"--node-ip-address={machine.address}", f"--num-cpus={JOBS}", "--object-store-memory=200000000")
    command = machine.command(sys.executable, "-c", *program, *places)
    with (folder / f"host{machine.number}.log").open("wb") as log:
        return subprocess.Popen(command, env=_environment(folder), cwd=folder, stdout=log, stderr=log)


def _experiment(machine: Machine, folder: Path, output: str, *options: str) -> "subprocess.Popen[str]":
    arguments = ("-m", "bflnode.node.cli", "experiment", "run", "file.toml", "-o", output, *options)
    return subprocess.Popen(
        machine.command(sys.executable, *arguments),
        env=_environment(folder),
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def _nodes(machine: Machine, folder: Path, address: str) -> int:
    script = f"import ray; ray.init('{address}', log_to_driver=False); print(sum(n['Alive'] for n in ray.nodes()))"
    command = machine.command(sys.executable, "-c", script)
    asked = subprocess.run(command, env=_environment(folder), capture_output=True, text=True, check=False)
    return int(asked.stdout or 0)


def _received_bytes(machine: Machine) -> int:
    found = machine.command("cat", "/proc/net/dev")
    lines = subprocess.run(found, capture_output=True, text=True, check=True).stdout.splitlines()
    return next(int(line.split()[1]) for line in lines if line.strip().startswith("eth0:"))


def _wait_for(is_there: Callable[[], bool], what: str) -> None:
    until_s = time.monotonic() + PATIENCE_S
    while not is_there():
        assert time.monotonic() < until_s, f"in {PATIENCE_S} s {what}"
        time.sleep(1)


def _rows(table: Path) -> list[dict[str, str]]:
    """What doesn't depend on the machine's mood."""
    with table.open(newline="") as file:
        return [{key: value for key, value in row.items() if "seconds" not in key} for row in csv.DictReader(file)]


if __name__ == "__main__":
    main()
