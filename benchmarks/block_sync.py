"""Measure block sync: a new node fetches, checks and stores a long chain from one peer on loopback.

\b
    python -m benchmarks.block_sync
    python -m benchmarks.block_sync --folder FOLDER --beside OTHER/.venv/bin/bflnode

The tests' harness builds the chain: a repeating task of 20 rounds, in which all validators take part. Models are only
referenced. Both nodes are `bflnode start` of the same installation, and neither validates. Times count from the moment
the new node is up until it has stored the last block. With --beside, the two installations take turns.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

import click

from benchmarks.process_usage import ProcessUsage
from benchmarks.result_tables import median_range, table
from bflnode.consensus.chain.specification import StrategyId
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.node.api.client import RpcClient
from bflnode.node.api.token import read_token
from bflnode.node.config.home import Home
from bflnode.storage.chain_store import ChainStore
from tests.consensus.harness import Harness
from tests.consensus.setups import make_keys
from tests.node.stored_homes import home_with, store_chain

EDITION = 12
"""Fixed, so that figures stay comparable and older installations can read the chain."""

TASK_ROUNDS, REWARD = 20, 1_000_000
POLL_S = 0.02
START_TIMEOUT_S, STOP_TIMEOUT_S = 120.0, 30.0
STALL_TIMEOUT_S = 60.0

FASTEST_BLOCK_S = 0.0003
"""About a block's signature checks. The node is not asked for its height while it cannot be done: requests cost CPU."""

COLUMNS = {
    "wall_s": ("wall time, s", ".1f"),
    "cpu_ms": ("CPU per block, ms", ".2f"),
    "peak_mib": ("peak memory, MiB", ".0f"),
    "peer_cpu_ms": ("serving peer's CPU per block, ms", ".2f"),
}


@dataclass(frozen=True, slots=True)
class Sync:
    """One measurement. CPU times are per block, and the memory is the new node's peak resident set size."""

    program: str
    blocks: int
    validators: int
    wall_s: float
    cpu_ms: float
    peak_mib: float
    peer_cpu_ms: float


def build_chain(path: Path, blocks: int, validators: int) -> None:
    """Make a chain store. It appears under its name only when it is complete."""
    harness = Harness(
        actors=validators,
        stakes=(10,) * validators,
        edition=EDITION,
        founding_terms=BFLN_TERMS,
        rule=StrategyId.PRIOR_ROWS,
        rounds=TASK_ROUNDS,
        deadlines={"reveal_ms": 60_000, "available_ms": 60_000},
        proposes_blocks=True,
        repeats=True,
        reward=REWARD,
        admission_pool=blocks * REWARD,  # pays for the repetitions
    )
    while harness.height < blocks:
        (task,) = open_tasks(harness.tree)
        harness.task_id = task.id
        harness.step()
    unfinished = path.with_suffix(".unfinished")
    shutil.rmtree(unfinished, ignore_errors=True)
    store_chain(harness, unfinished)
    unfinished.rename(path)


@contextmanager
def started(program: Path, home: Home, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """A node's process, from the moment it is up."""
    command = [str(program), "start", "--home", str(home.root), *options]
    with (
        (home.root / "output").open("wb") as output,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as node,
    ):
        try:
            deadline_s = time.monotonic() + START_TIMEOUT_S
            while not home.address_file.exists():
                _pause(node, home, deadline_s)
            yield node
        finally:
            node.terminate()
            try:
                node.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                node.kill()


def _pause(node: subprocess.Popen[bytes], home: Home, deadline_s: float, pause_s: float = POLL_S) -> None:
    if node.poll() is not None or time.monotonic() > deadline_s:
        raise click.ClickException(f"a node has ended or stalled:\n{(home.root / 'output').read_text()[-2000:]}")
    time.sleep(pause_s)


def wait_for_block(node: subprocess.Popen[bytes], home: Home, height: int) -> None:
    reached, deadline_s = 0, time.monotonic() + STALL_TIMEOUT_S
    with RpcClient(json.loads(home.address_file.read_text())["rpc"], read_token(home.rpc_token_file)) as rpc:
        while reached < height:
            _pause(node, home, deadline_s, max(POLL_S, (height - reached) * FASTEST_BLOCK_S))
            if (found := rpc.call("head", timeout_s=STALL_TIMEOUT_S)["height"]) > reached:
                reached, deadline_s = found, time.monotonic() + STALL_TIMEOUT_S


def cpu_times_s(*nodes: subprocess.Popen[bytes]) -> list[float]:
    usage = ProcessUsage([node.pid for node in nodes])
    usage.sample_processes()
    return [usage.cpu_s[node.pid] for node in nodes]


def peak_mib(node: subprocess.Popen[bytes]) -> float:
    (kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())
    return int(kib) / 1024


def measure(program: Path, chain: Path, folder: Path) -> Sync:
    """Sync once, with two new homes in `folder`. Fails unless the new node ends with the chain's last block."""
    with ChainStore.open(chain) as store:
        genesis, tip = store.genesis, store.tip()
    keys = make_keys(2, "observer")
    source = home_with(folder / "source", genesis, keys[0])
    newcomer = home_with(folder / "newcomer", genesis, keys[1], training={})  # the defaults, as after `init`
    shutil.copytree(chain, source.chain)
    with started(program, source) as peer:
        address = json.loads(source.address_file.read_text())["addresses"][0]
        with started(program, newcomer, "--peer", address) as node:
            start_s, before = time.monotonic(), cpu_times_s(node, peer)
            wait_for_block(node, newcomer, tip.height)
            wall_s, after, memory_mib = time.monotonic() - start_s, cpu_times_s(node, peer), peak_mib(node)
    with ChainStore.open(newcomer.chain) as store:
        if store.tip() != tip:
            raise click.ClickException(f"{program} ended with block {store.tip().height}, not {tip.height}")
    cpu_ms, peer_cpu_ms = (1000 * (end - start) / tip.height for start, end in zip(before, after, strict=True))
    return Sync(str(program), tip.height, len(genesis.validators), wall_s, cpu_ms, memory_mib, peer_cpu_ms)


def report(sides: list[list[Sync]]) -> str:
    """Median and range for each installation, and of the first one's ratio to the second in the same turn."""
    lines = [
        [
            runs[0].program,
            *(median_range([getattr(run, key) for run in runs], shape) for key, (_, shape) in COLUMNS.items()),
        ]
        for runs in sides
    ]
    if len(sides) == 2:
        turns = list(zip(*sides, strict=True))
        ratios = ([getattr(own, key) / getattr(other, key) for own, other in turns] for key in COLUMNS)
        lines.append(["ratio", *(median_range(one, ".2f") for one in ratios)])
    return table(["program", *(title for title, _ in COLUMNS.values())], lines)


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.option("--blocks", type=click.IntRange(1), default=5000, show_default=True, help="Length of the chain.")
@click.option("--validators", type=click.IntRange(2), default=2, show_default=True, help="Validators of the chain.")
@click.option("--repeats", type=click.IntRange(1), default=3, show_default=True, help="Syncs per installation.")
@click.option(
    "--folder",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the chain here, and reuse it. The nodes' homes use the same disk. Default: a temporary folder.",
)
@click.option(
    "--beside",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The bflnode program of another installation to compare with.",
)
@click.option("--json", "as_json", is_flag=True, help="Print every measurement as JSON, instead of a table.")
def main(
    blocks: int, validators: int, repeats: int, *, folder: Path | None, beside: Path | None, as_json: bool
) -> None:
    programs = [Path(sys.executable).with_name("bflnode"), *([beside.absolute()] if beside else [])]
    sides: list[list[Sync]] = [[] for _ in programs]
    if folder is not None:
        folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bflnode-sync-", dir=folder) as scratch:
        chain = (folder or Path(scratch)) / f"chain-{validators}-validators-{blocks}-blocks"
        if not chain.exists():
            click.echo(f"Building {chain}", err=True)
            build_chain(chain, blocks, validators)
        for _ in range(repeats):
            for program, runs in zip(programs, sides, strict=True):
                with tempfile.TemporaryDirectory(dir=scratch) as homes:
                    runs.append(measure(program, chain, Path(homes)))
    click.echo(json.dumps([asdict(run) for runs in sides for run in runs], indent=2) if as_json else report(sides))


if __name__ == "__main__":
    main()
