"""Runs the app as the recipe of a testnet, in which every site is both a client and a validator."""

import os
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click
import tomli_w

from benchmarks.network import read_rounds
from bflnode.node.config.home import write_seed
from bflnode.node.tasks.task_file import nest
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import SPARE_SHARDS, Testnet, TestnetOptions
from bflnode.node.testnets.homes import make_testnet, peer_address
from bflnode.node.testnets.recipe_failures import RecipeFailures
from tests.partitions.namespaces import Machine

from .supervision import supervised, wait_until

SAMPLES_PER_SITE = 64
"""Four steps per round, so that training does not hide the runtime."""

DEADLINE_S = 3600.0
LOOK_S = 1.0
"""Seldom, because the nodes spend CPU time on each answer."""


def prepare_testnet(folder: Path, environment: Path, sites: int, rounds: int, settings: Mapping[str, Any]) -> Testnet:
    """A testnet for the app in `folder/app`. Its IID partitions of the digits also serve NVFlare."""
    options = TestnetOptions(
        validators=sites,
        rounds=rounds,
        alpha=0,
        samples=SAMPLES_PER_SITE * (sites + SPARE_SHARDS),
        control=False,
        recipe=str(folder / "app"),
        python=str(environment),
        sandbox=False,  # the app logs its calls outside, and NVFlare runs it unconfined too
        agreed=nest({"wait_for_all": True, "clusters": 1, "weighting": "samples", **settings}),
    )
    return make_testnet(folder / "net", options)


def run_bflnode(testnet: Testnet, model_file: Path) -> list[float]:
    """Run the task, write its final model, and return the header time of the block that settles each round."""
    first, failures, deadline = testnet.homes[0], RecipeFailures(testnet), time.monotonic() + DEADLINE_S
    try:
        processes.up(testnet)
        while ((node := processes.status_of(first)).status or {}).get("settled_rounds", 0) < testnet.options.rounds:
            if node.pid is None or time.monotonic() > deadline:
                raise click.ClickException(
                    f"the testnet ended early or timed out: use --keep, and see {first.log_file}"
                )
            if not (node.status or {}).get("settled_rounds"):
                failures.check(processes.statuses(testnet))
            time.sleep(LOOK_S)
        export = ("model", "get", "--raw", "--home", first.root, "-o", model_file)
        subprocess.run([sys.executable, "-P", "-m", "bflnode.node.cli", *export], check=True, stdout=subprocess.DEVNULL)
    finally:
        processes.down(testnet)
    return _round_ends(testnet)


def run_on_hosts(testnet: Testnet, hosts: Sequence[Machine], is_done: Callable[[], bool]) -> None:
    """Run each node on its own host until `is_done`, with a pre-shared key as in an invited network."""
    peers: list[str] = []
    key_file = testnet.directory / "network.key"
    write_seed(key_file, os.urandom(32))
    with ExitStack() as stack:
        running = []
        for home, host in zip(testnet.homes, hosts, strict=True):
            settings = tomllib.loads(home.configuration_file.read_text())
            settings["p2p"] |= {"host": host.address, "persistent_peers": peers, "private_key_file": str(key_file)}
            home.configuration_file.write_text(tomli_w.dumps(settings))
            peers.append(peer_address(home, settings["p2p"]["port"], host.address))
            command = host.command(sys.executable, "-P", "-m", "bflnode.node.cli", "start", "--home", str(home.root))
            work = home.log_file.with_suffix("")  # the supervisor deletes it, and writes the log beside it
            work.mkdir(parents=True)
            running.append(stack.enter_context(supervised(command, work, os.environ)))
        wait_until(is_done, running, testnet.homes[0].root.parent)
    _round_ends(testnet)


def _round_ends(testnet: Testnet) -> list[float]:
    """The header times at which a stopped testnet settled its rounds, each of which must include all sites."""
    first = testnet.homes[0]
    rounds = read_rounds(first)[0]
    if any(settled.aggregation is None or len(settled.included) < len(testnet.homes) for settled in rounds):
        raise click.ClickException(f"a round did not aggregate all sites: use --keep, and see {first.log_file}")
    return [settled.settled_header_ms / 1000 for settled in rounds]
