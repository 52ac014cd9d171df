"""Measure how soon a guest of the default testnet sees each mechanism, on real nodes.

    python -m benchmarks.testnet_guest [--seeds N...]

Each seed draws the data and the initial model. Its guest joins after `7 * seed % 20` rounds. Times run from the start
of `bflnode start --join`, and everything is read from the guest's RPC:

    gain        its accuracy has risen, and beats the local-only baseline's best round by 2 points, three times in a row
    clusters    they equal the planted groups, three times in a row
    packing     a centroid of such clusters later proposes the block with its own aggregate
    pay         it was paid two different amounts
    reputation  its reputation score is no longer a newcomer's
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from benchmarks.memory_growth import settled_rounds
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.testnets import processes
from bflnode.node.testnets.demo import LIVE_ROUNDS, live_options
from bflnode.node.testnets.homes import make_testnet

MECHANISMS = ("gain", "clusters", "packing", "pay", "reputation")
PLANTED = [["guest1", "node0", "node2"], ["node1", "node3"]]
TARGET_S, DEADLINE_S, POLL_S = 180, 300, 2
IN_A_ROW = 3
MIN_GAIN = 0.02


class Observer:
    """Collects the guest's rounds."""

    def __init__(self, reader: Reader, home: Home) -> None:
        self._reader = reader
        self._names = {account: name for name, account in known_names(home).items()}
        self._centroids: set[str] = set()
        self._pays: set[int] = set()
        self._has_packed = False
        self.is_planted: dict[tuple[str, int], bool] = {}
        self.left_out = 0
        self.summary = ""

    def look(self) -> dict[str, bool]:
        """Whether each mechanism shows now."""
        accuracies, baselines = list[float](), list[float]()
        for task in self._reader.tasks():
            for entry in self._reader.journal(task=task["id"]):
                if entry["post_accuracy"] is not None and (entry["number"] < task["round"] or task["status"] == "done"):
                    accuracies.append(entry["post_accuracy"])
                    baselines += filter(None, [entry["control_accuracy"]])
                    if (task["id"], entry["number"]) not in self.is_planted:
                        self._add_round(task["id"], entry["number"])
        earlier, recent = accuracies[:-IN_A_ROW], accuracies[-IN_A_ROW:]
        baseline = max(baselines, default=1.0)
        table = self._reader.reputation(account="guest1") if accuracies else None
        score = table["accounts"][0]["standing"] if table else None
        self.summary = f"accuracy {min(recent, default=0):.1%}, best local-only {baseline:.1%}, score {score}"
        return {
            "gain": bool(earlier) and min(recent) > min(earlier) and min(recent) >= baseline + MIN_GAIN,
            "clusters": list(self.is_planted.values())[-IN_A_ROW:] == [True] * IN_A_ROW,
            "packing": self._has_packed,
            "pay": len(self._pays) > 1,
            "reputation": table is not None and score != table["new"],
        }

    def _add_round(self, task: str, number: int) -> None:
        found = self._reader.clusters(number, task)
        aggregate = self._reader.tx(found["aggregate"])
        assert aggregate["status"] == "included"
        (block,) = self._reader.blockchain(count=1, before=aggregate["height"] + 1)
        self._has_packed |= block["proposer"] == found["aggregator"] and block["proposer"] in self._centroids
        groups = sorted(sorted(self._names[account] for account in one["members"]) for one in found["clusters"])
        self.is_planted[task, number] = groups == PLANTED
        if groups == PLANTED:
            self._centroids.update(one["centroid"] for one in found["clusters"])
        self.left_out += sum(map(len, PLANTED)) - len(found["clients"])
        clients = self._reader.rewards(number, task)["clients"]
        self._pays.update(one["net"] for one in clients if self._names[one["account"]] == "guest1" and one["net"])


def run_seed(seed: int, folder: Path, cleanup: ExitStack) -> bool:
    """Print one seed's line and the guest's warnings; returns whether it saw everything in time."""
    testnet = make_testnet(folder / "testnet", replace(live_options(), seed=seed))
    cleanup.callback(processes.down, testnet)
    processes.up(testnet)
    moment, home, log = 7 * seed % LIVE_ROUNDS, Home(folder / "guest"), folder / "guest.log"
    while settled_rounds(testnet.homes[0]) < moment:
        time.sleep(POLL_S)
    started, output = time.monotonic(), cleanup.enter_context(log.open("w"))
    command = [Path(sys.executable).with_name("bflnode"), "start", "--join", testnet.directory, "--home", home.root]
    guest = cleanup.enter_context(subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True))
    cleanup.callback(guest.terminate)
    if not processes.poll(lambda: home.address_file.exists() or None, DEADLINE_S):
        raise SystemExit(f"the guest did not start: {log.read_text()}")
    observer, seen = Observer(cleanup.enter_context(open_reader(home)), home), dict[str, int]()
    while len(seen) < len(MECHANISMS) and time.monotonic() - started < DEADLINE_S:
        time.sleep(POLL_S)
        seen = {name: round(time.monotonic() - started) for name, shows in observer.look().items() if shows} | seen
    times = ", ".join(f"{name} {seen.get(name, 'never')}" for name in MECHANISMS)
    rounds = f"{len(observer.is_planted)} rounds, {observer.left_out} updates missing, load {os.getloadavg()[0]:.1f}"
    warnings = [line for line in log.read_text().splitlines() if " WARNING " in line or " ERROR " in line]
    print(
        f"seed {seed}, after round {moment}: {times} s; {rounds}; {observer.summary}", *warnings, sep="\n", flush=True
    )
    return len(seen) == len(MECHANISMS) and max(seen.values()) <= TARGET_S


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", nargs="+", type=int, default=list(range(11, 21)))
    seeds, passed = parser.parse_args().seeds, 0
    for seed in seeds:
        with tempfile.TemporaryDirectory(prefix="bflnode-guest-") as folder, ExitStack() as cleanup:
            passed += run_seed(seed, Path(folder), cleanup)
    print(f"{passed} of {len(seeds)} guests saw everything within {TARGET_S} s")


if __name__ == "__main__":
    main()
