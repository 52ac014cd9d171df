"""Founds a network of four sites by invitation, runs one task, and measures its rounds.

This runs with the packages of the measured version, so it uses only commands and names that 0.5.0 has.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import numpy as np

from benchmarks.network import read_rounds
from bflnode.client import connect
from bflnode.fl.data.samples import as_float
from bflnode.fl.simulation.population import load_data
from bflnode.node.config.home import Home
from bflnode.node.testnets.processes import status_of
from bflnode.storage.home_lock import running_pid
from tests.node.command_line import read, run
from tests.partitions import namespaces

from .links import congestion_in_use, distant_hosts, sent_bytes

if TYPE_CHECKING:
    from benchmarks.wide_area import Case

SITES = ("north", "east", "west", "south")
"""North founds the network and publishes the task. South is the slow site, or the follower."""

SAMPLES_PER_SITE = 100
"""Two steps per round, so that training on shared cores does not hide the network."""

FIRST_PORT = 4001
DEADLINE_S = 3600
MB = 10**6


class Network:
    """The node processes; on loopback if there are no hosts."""

    def __init__(self, folder: Path, hosts: Sequence[namespaces.Machine], stack: ExitStack) -> None:
        self._folder = folder
        self._hosts = dict(zip(SITES, hosts, strict=False))
        self._stack = stack
        self._nodes: list[subprocess.Popen[bytes]] = []

    def command(self, site: str, *words: object) -> Any:
        return read(*words, "--home", self._folder / site)

    def status(self, site: str) -> dict[str, Any]:
        home = Home(self._folder / site)
        return (running_pid(home.root) and status_of(home).status) or {}

    def wait_until(self, is_done: Callable[[], object]) -> None:
        end_s = time.monotonic() + DEADLINE_S
        while not is_done():
            if time.monotonic() > end_s or any(node.poll() is not None for node in self._nodes):
                raise click.ClickException("a node has ended, or is too slow: use --keep and read the logs")
            time.sleep(0.5)

    def found(self, validators: int) -> None:
        self.command("north", "found", "--name", "north", *self._address("north"))
        self._start("north")
        self.wait_until(lambda: self.status("north").get("height"))
        for index, site in enumerate(SITES[1:], 1):
            invitation = self.command("north", "invite", site, *["--validator"] * (index < validators))["invitation"]
            self._start(site, "--join", invitation, "--yes", *self._address(site))
            for member in SITES[:index]:
                self._admit(member)
            count = min(index + 1, validators)
            self.wait_until(lambda site=site, count=count: self.status(site).get("validators") == count)
        self.wait_until(lambda: all(self.status(site).get("peers") == len(SITES) - 1 for site in SITES))

    def _address(self, site: str) -> tuple[str, ...]:
        address = self._hosts[site].address if self._hosts else "127.0.0.1"
        return ("--address", address, "--port", str(FIRST_PORT + SITES.index(site)))

    def _start(self, site: str, *words: str) -> None:
        line = [sys.executable, "-m", "bflnode.node.cli", "start", "--home", str(self._folder / site), *words]
        variables = {**os.environ, "BFLNODE_TRAINING__CONTROL": "false", "BFLNODE_P2P__HOST": "127.0.0.1"}
        if host := self._hosts.get(site):
            line = host.command(*line)
            variables |= {"BFLNODE_P2P__HOST": host.address, "BFLNODE_RPC__HOST": host.management}
        with (self._folder / f"{site}.log").open("wb") as log:
            node = subprocess.Popen([*line, "--rpc-port", "0"], stdout=log, stderr=log, env=variables)
        self._nodes.append(self._stack.enter_context(node))
        self._stack.callback(node.terminate)

    def _admit(self, member: str) -> None:
        self.wait_until(lambda: self.command(member, "decision", "list")["pending"])
        [decision] = self.command(member, "decision", "list")["pending"]
        self.command(member, "decision", "approve", decision["code"], "--yes")

    def publish(self, case: "Case", seed: int) -> None:
        """Give each site an IID sample of the digits, and start the task."""
        digits = load_data("digits", None).train
        parts = np.random.default_rng(seed).choice(len(digits.labels), (len(SITES), SAMPLES_PER_SITE), replace=False)
        for site, rows in zip(SITES, parts, strict=True):
            np.savez(self._folder / f"{site}.npz", x=as_float(digits.inputs)[rows], y=digits.labels[rows])
            self.command(site, "data", "add", "digits", self._folder / f"{site}.npz")
        lines = (
            *('name = "timed"', f'architecture = "{case.model}/1x8x8/10"', f"rounds = {case.rounds}", f"seed = {seed}"),
            *("reward = 0.01", f"participants = {len(SITES)}", "training.epochs = 1", *case.settings),
        )
        (self._folder / "task.toml").write_text("\n".join(lines))
        self.command("north", "task", "publish", self._folder / "task.toml", "--yes")
        for site in SITES:
            self.wait_until(lambda site=site: "timed" in run("task", "pending", "--home", self._folder / site).stdout)
            self.command(site, "task", "approve", "timed", "--data", "digits", "--yes")

    def traffic_after(self, rounds: int) -> np.ndarray:
        """Wait for settled rounds. Returns the bytes sent by site: one row for messages, and one for IP packets."""
        self.wait_until(lambda: self.status("north").get("settled_rounds", 0) >= rounds)
        messages = [self.status(site)["network"]["bytes_out"] for site in SITES]
        return np.array([messages, [sent_bytes(host) for host in self._hosts.values()] or messages])


def floor_s(case: "Case", update_bytes: int, model_bytes: int) -> float:
    """The time that the busiest link needs for the bytes that must cross it in a round."""
    if case.links is None:
        return 0.0
    download_bytes = max((len(SITES) - 1) * update_bytes, model_bytes if case.has_follower else 0)
    return 8e-6 * max(update_bytes / (case.links.slow_mbit or case.links.mbit), download_bytes / case.links.mbit)


def measure(case: "Case", seed: int, folder: Path) -> dict[str, Any]:
    """Run a case in the caller's own namespace. Traffic omits the first round, unless it is the only one."""
    namespaces.run("ip", "link", "set", "lo", "up")
    with ExitStack() as stack:
        hosts = stack.enter_context(distant_hosts(len(SITES), case.links, seed)) if case.links else ()
        network = Network(folder, hosts, stack)
        network.found(len(SITES) - case.has_follower)
        network.publish(case, seed)
        early = network.traffic_after(min(1, case.rounds - 1))
        messages, packets = (network.traffic_after(case.rounds) - early) / max(1, case.rounds - 1)
        congestion = congestion_in_use(hosts)
        with connect(folder / "north") as node:
            task = node.task("timed")
    model_bytes = task["specification"]["model_bytes"]
    update_bytes = task["terms"].get("compressed_bytes") or model_bytes
    rounds, phases, blocks = read_rounds(Home(folder / "north"))
    return {
        "round_s": [(one.settled_header_ms - one.opened_header_ms) / 1000 for one in rounds],
        "floor_s": round(floor_s(case, update_bytes, model_bytes), 1),
        "included": [len(one.included) if one.aggregation else 0 for one in rounds],
        "blocks": blocks,
        "last_phases_s": phases[-1],
        "update_mb": round(update_bytes / MB, 2),
        "uploaded_mb": (messages / MB).round(2).tolist(),
        "uploaded_ip_mb": (packets / MB).round(2).tolist(),
        "south_copies": round(messages[-1] / update_bytes, 2),
        "congestion_in_use": congestion,
    }
