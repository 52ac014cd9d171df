"""Follow the resident memory of four validators through a long task, or through successive tasks.

Run with `python -m benchmarks.memory_growth --rounds 2000`. Each node is a `bflnode start` process with the default
storage settings, and trains on 50 digits. Figures exclude its worker. Mapped files are libraries and LevelDB's tables,
which the kernel can reclaim.

Memory rises during the first 300 rounds while bounded caches fill: decoded state records (12 MB), signature verdicts
(7 MB), file bundles (5 MB) and LevelDB's write buffer (4 MB). After that, a round adds its settlement record, until the
task is archived, and an entry of the privacy ledger: about 3 kB together.

`--testnet --rounds 3000` runs the network of `bflnode testnet up` with a block interval of 10 ms, and reports anonymous
memory, disk use and their growth over the second half. Its nodes are not forked, so they share no memory.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import click
import tomlkit

from bflnode.node.api.errors import UnreachableError
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import open_reader
from bflnode.node.testnets.demo import live_options
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.homes import make_testnet
from bflnode.node.testnets.processes import log_tail

POLL_S = 5.0
REPORT_EVERY = 100
REFERENCE_ROUND = 500
FAST_BLOCK_INTERVAL_MS = 10


def start(home: Home) -> subprocess.Popen[bytes]:
    """Start a node that prunes old rounds, which a testnet's nodes otherwise keep for their report."""
    file = home.root / "config" / "config.toml"
    settings = tomlkit.parse(file.read_text())
    settings.pop("storage", None)
    file.write_text(tomlkit.dumps(settings))
    command = [Path(sys.executable).with_name("bflnode"), "start", "--home", home.root]
    home.run.mkdir(mode=0o700, exist_ok=True)
    with home.log_file.open("ab") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


def memory_mb(pid: int, field: str) -> float:
    """A memory field of the process's status file."""
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields[field].split()[0]) * 1024 / 1e6


def descendants(pid: int) -> Iterator[int]:
    """A node's worker processes."""
    listed = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, check=False)
    for child in map(int, listed.stdout.split()):
        yield child
        yield from descendants(child)


def disk_mb(folder: Path) -> float:
    """Allocated space. `du` fails, but still prints the total, if the node deletes a file meanwhile."""
    return int(subprocess.run(["du", "-sB1", folder], capture_output=True, check=False).stdout.split()[0]) / 1e6


def settled_rounds(home: Home) -> int:
    """The settled rounds of all tasks; 0 while the node does not answer."""
    if home.address_file.exists():
        with suppress(UnreachableError), open_reader(home) as reader:
            return sum(task["round"] - (task["status"] != "done") for task in reader.tasks())
    return 0


@contextmanager
def running(options: TestnetOptions) -> Iterator[tuple[tuple[Home, ...], list[subprocess.Popen[bytes]]]]:
    """The homes and processes of a temporary testnet."""
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder, ExitStack() as cleanup:
        with patch("bflnode.node.testnets.homes.LIVE_BLOCK_INTERVAL_MS", FAST_BLOCK_INTERVAL_MS):
            homes = make_testnet(Path(folder) / "net", options).homes
        nodes = []
        for home in homes:
            nodes.append(cleanup.enter_context(start(home)))
            cleanup.callback(nodes[-1].terminate)
        yield homes, nodes


def follow_testnet(rounds: int) -> None:
    """Print the default testnet's memory and disk use every 100 rounds, and their growth over the second half."""
    samples: list[dict[str, list[float]]] = []
    started = time.monotonic()
    with running(live_options()) as (homes, nodes):
        for number in range(REPORT_EVERY, rounds + 1, REPORT_EVERY):
            wait_for_round(homes, number, nodes)
            sample = {
                "anonymous": [memory_mb(node.pid, "RssAnon") for node in nodes],
                "workers": [sum(memory_mb(pid, "RssAnon") for pid in descendants(node.pid)) for node in nodes],
                "disk": [disk_mb(home.root) for home in homes],
            }
            samples.append(sample)
            cells = "; ".join(f"{key} {' '.join(f'{size:.1f}' for size in sizes)} MB" for key, sizes in sample.items())
            click.echo(f"round {number}, {time.monotonic() - started:.0f} s, load {os.getloadavg()[0]:.1f}: {cells}")
    for key, middle in samples[len(samples) // 2 - 1].items():
        growth = (f"{late / early - 1:.1%}" for early, late in zip(middle, samples[-1][key], strict=True))
        click.echo(f"{key}, growth over the second half: {' '.join(growth)}")


def wait_for_round(homes: tuple[Home, ...], number: int, nodes: list[subprocess.Popen[bytes]]) -> None:
    """Wait until a round has settled."""
    while settled_rounds(homes[0]) < number:
        for home, node in zip(homes, nodes, strict=True):
            if node.poll() is not None:
                raise click.ClickException("\n".join([f"a node stopped before round {number}", *log_tail(home)]))
        time.sleep(POLL_S)


@click.command()
@click.option("--rounds", default=2000, type=click.IntRange(REFERENCE_ROUND))
@click.option("--testnet", is_flag=True, help="Run the default testnet's successive tasks.")
def main(rounds: int, testnet: bool) -> None:
    """Print each node's memory every 100 rounds, and its growth since round 500."""
    if testnet:
        follow_testnet(rounds)
        return
    options = TestnetOptions(
        validators=4, rounds=rounds + REPORT_EVERY, epochs=1, samples=200, control=False, agreed={"min_steps": 0}
    )
    resident: dict[int, list[float]] = {}
    with running(options) as (homes, nodes):
        for number in range(REPORT_EVERY, rounds + 1, REPORT_EVERY):
            wait_for_round(homes, number, nodes)
            resident[number] = [memory_mb(node.pid, "VmRSS") for node in nodes]
            totals = " ".join(f"{size:.1f}" for size in resident[number])
            mapped = " ".join(f"{memory_mb(node.pid, 'RssFile'):.1f}" for node in nodes)
            click.echo(f"round {number}: {totals} MB resident, of which mapped files {mapped}")
    pairs = zip(resident[REFERENCE_ROUND], resident[max(resident)], strict=True)
    click.echo(f"growth since round {REFERENCE_ROUND}: " + " ".join(f"{late / early - 1:.1%}" for early, late in pairs))


if __name__ == "__main__":
    main()
