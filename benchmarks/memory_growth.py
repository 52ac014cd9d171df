"""Follow the resident memory of four validators through a long task.

Run with `python -m benchmarks.memory_growth --rounds 2000`. Each node is a `bflnode start` process with the default
storage settings, and trains on 50 digits. Figures exclude its worker. Mapped files are libraries and LevelDB's tables,
which the kernel can reclaim.

Memory rises during the first 300 rounds while bounded caches fill: decoded state records (12 MB), signature verdicts
(7 MB), file bundles (5 MB) and LevelDB's write buffer (4 MB). After that, a round adds its settlement record, until the
task is archived, and an entry of the privacy ledger: about 3 kB together.
"""

import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import click
import tomlkit

from bflnode.node.config.home import Home
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.homes import make_testnet

POLL_S = 2.0
REPORT_EVERY = 100
REFERENCE_ROUND = 500


def start(home: Home) -> subprocess.Popen[bytes]:
    """Start a node that prunes old rounds, which a testnet's nodes otherwise keep for their report."""
    file = home.root / "config" / "config.toml"
    settings = tomlkit.parse(file.read_text())
    del settings["storage"]
    file.write_text(tomlkit.dumps(settings))
    command = [Path(sys.executable).with_name("bflnode"), "start", "--home", home.root]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def memory_mb(pid: int, field: str) -> float:
    """A memory field of the process's status file."""
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields[field].split()[0]) * 1024 / 1e6


def wait_for_round(home: Home, number: int, nodes: list[subprocess.Popen[bytes]]) -> None:
    """Wait until a round has settled."""
    while (processes.status_of(home).status or {}).get("settled_rounds", 0) < number:
        if any(node.poll() is not None for node in nodes):
            raise click.ClickException(f"a node stopped before round {number}")
        time.sleep(POLL_S)


@click.command()
@click.option("--rounds", default=2000, type=click.IntRange(REFERENCE_ROUND))
def main(rounds: int) -> None:
    """Print each node's memory every 100 rounds, and its growth since round 500."""
    options = TestnetOptions(
        validators=4, rounds=rounds + REPORT_EVERY, epochs=1, samples=200, control=False, agreed={"min_steps": 0}
    )
    resident: dict[int, list[float]] = {}
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder, ExitStack() as cleanup:
        homes = make_testnet(Path(folder) / "net", options).homes
        nodes = []
        for home in homes:
            nodes.append(cleanup.enter_context(start(home)))
            cleanup.callback(nodes[-1].terminate)
        for number in range(REPORT_EVERY, rounds + 1, REPORT_EVERY):
            wait_for_round(homes[0], number, nodes)
            resident[number] = [memory_mb(node.pid, "VmRSS") for node in nodes]
            totals = " ".join(f"{size:.1f}" for size in resident[number])
            mapped = " ".join(f"{memory_mb(node.pid, 'RssFile'):.1f}" for node in nodes)
            click.echo(f"round {number}: {totals} MB resident, of which mapped files {mapped}")
    pairs = zip(resident[REFERENCE_ROUND], resident[max(resident)], strict=True)
    click.echo(f"growth since round {REFERENCE_ROUND}: " + " ".join(f"{late / early - 1:.1%}" for early, late in pairs))


if __name__ == "__main__":
    main()
