"""Measure how much longer a learning round takes when its first aggregator is killed before it aggregates.

Run with `python benchmarks/dead_aggregator.py`. The testnet has real processes, and phase times are read from the chain
as in `network`. The killed node is restarted for the next round.
"""

import os
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.network import read_rounds
from bflnode.consensus.codec.keys import account_text
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet, TestnetOptions
from bflnode.node.testnets.homes import make_testnet

LOOK_S = 0.02
CATCH_UP_S = 3.0
"""Given to a restarted node before the next one is killed."""


def kill_in_turn(testnet: Testnet, kills: int) -> set[int]:
    """Kill the first aggregator of so many rounds once models are there; the numbers of the rounds."""
    observer, *others = testnet.homes
    homes = {account_text(home.load_account()): home for home in others}
    killed: set[int] = set()
    while len(killed) < kills:
        status = processes.status_of(observer).status
        assert status is not None, f"{observer.root} answers"
        number, victim = status["round"], homes.get(status["aggregator"] or "")
        if victim is None or status["phase"] != "available" or number in killed:
            time.sleep(LOOK_S)
            continue
        processes.kill(victim)
        killed.add(number)
        while (processes.status_of(observer).status or {"settled_rounds": 0})["settled_rounds"] < number:
            time.sleep(LOOK_S)
        processes.up(testnet, [victim.root.name])
        time.sleep(CATCH_UP_S)
    return killed


@click.command()
@click.option("--nodes", default=5, show_default=True)
@click.option("--kills", default=5, show_default=True)
def main(nodes: int, kills: int) -> None:
    """Kill aggregators and print how long AGGREGATE took, with and without them."""
    root = Path(tempfile.mkdtemp(prefix="bflnode-bench-"))
    try:
        testnet = make_testnet(root / "net", TestnetOptions(validators=nodes, control=False, rounds=10_000))
        head_start_s = testnet.homes[0].load_genesis().tasks[0].specification.deadlines.aggregate_ms / 10_000
        try:
            processes.up(testnet)
            killed = kill_in_turn(testnet, kills)
        finally:
            processes.down(testnet)
        settled, phases, _ = read_rounds(testnet.homes[0])
        print(f"a head start is {head_start_s:g} s; load {os.getloadavg()[0]:.0f}")
        for is_dead, what in ((False, "alive"), (True, "killed")):
            times = [
                phase["AGGREGATE"]
                for found, phase in zip(settled, phases, strict=True)
                if (found.slot.number in killed) is is_dead
            ]
            if times:
                print(f"aggregator {what}: {statistics.median(times):.1f} s ({min(times):.1f} to {max(times):.1f})")
    finally:
        shutil.rmtree(root)


if __name__ == "__main__":
    main()
