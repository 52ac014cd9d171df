"""Measures the round time, traffic, memory and disk use of a network with a large model, optionally on slow links.

Run with `python -m benchmarks.large_models`. Each node is a process of `bflnode start`. With --mbit each has a network
namespace of its own, whose link is limited in both directions; the benchmark itself then runs in a new namespace too.

Private memory is the peak of resident anonymous memory, without the cached pages of model files. In the recorded runs,
a round of the 500 MB recipe took 52 s, of which 14 s were training; with compression and Shapley pay, 51 and 26 s. With
ResNet-18 and `--rounds 8 --keep-rounds 2`, each node's files peaked at 941 MB, as `task publish --dry-run` predicts.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from benchmarks.large_round.usage import child_processes
from benchmarks.network import PHASES, RUN_DEADLINE_S, _slowest_training_s, _status, read_rounds
from bflnode.consensus.economy.contribution import unpacked
from bflnode.consensus.store.task_tables import VALUATIONS
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.queries.reader import open_reader
from bflnode.node.runtime.disk_use import files_below
from bflnode.node.tasks.sizing import footprint
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet, TestnetOptions
from bflnode.node.testnets.homes import make_testnet
from bflnode.storage.chain_store import ChainStore
from tests.partitions import namespaces

SAMPLE_S = 0.1
SAMPLES_PER_STATUS = 5
MB = 10**6
SETTINGS = ("compression", "secure_aggregation")


@dataclass(slots=True)
class Peak:
    """The largest values seen of one node: anonymous memory of the node with its workers, and bytes of blobs."""

    memory_bytes: int = 0
    blob_bytes: int = 0

    def sample(self, pid: int, home: Home) -> None:
        self.memory_bytes = max(self.memory_bytes, sum(map(_private_bytes, (pid, *child_processes(pid)))))
        self.blob_bytes = max(self.blob_bytes, sum(status.st_size for _, status in files_below(home.blobs)))


def _private_bytes(pid: int) -> int:
    """Memory that the kernel cannot reclaim: everything but the cached pages of files."""
    with suppress(OSError):
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        return 1024 * sum(int(line.split()[1]) for line in lines if line.startswith(("RssAnon:", "RssShmem:")))
    return 0


def _connect(testnet: Testnet, machines: Sequence[namespaces.Machine], mbit: int) -> None:
    """Give each node its machine's addresses, and limit its link."""
    peers: list[str] = []
    for home, machine in zip(testnet.homes, machines, strict=True):
        limit = ("root", "tbf", "rate", f"{mbit}mbit", "burst", "128k", "latency", "50ms")
        machine.run("tc", "qdisc", "add", "dev", "eth0", *limit)
        namespaces.run("tc", "qdisc", "add", "dev", machine.port, *limit)
        p2p = {"host": machine.address, "persistent_peers": list(peers)}
        change_settings(home, {"p2p": p2p, "rpc": {"host": machine.management}})
        port = load_configuration(home).p2p.port
        peers.append(f"/ip4/{machine.address}/tcp/{port}/p2p/{peer_id_text(home.load_peer_seed())}")


@contextmanager
def _running(testnet: Testnet, mbit: int) -> Iterator[list[subprocess.Popen[bytes]]]:
    with ExitStack() as stack:
        prefixes: list[list[str]] = [[] for _ in testnet.homes]
        if mbit:
            machines = stack.enter_context(namespaces.Switch(len(testnet.homes))).machines
            _connect(testnet, machines, mbit)
            prefixes = [machine.command() for machine in machines]
        nodes = []
        for home, prefix in zip(testnet.homes, prefixes, strict=True):
            command = [*prefix, str(Path(sys.executable).with_name("bflnode")), "start", "--home", str(home.root)]
            log = stack.enter_context((testnet.directory / f"{home.root.name}.log").open("wb"))
            nodes.append(stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log)))
            stack.callback(nodes[-1].terminate)
        yield nodes


def _is_over(testnet: Testnet, home: Home) -> bool:
    if (processes.status_of(home).status or {}).get("settled_rounds", 0) < testnet.options.rounds:
        return False
    with open_reader(home) as reader:
        return all(task["status"] == "done" for task in reader.tasks())


def _valuation(home: Home) -> dict[str, Any]:
    """The number of coalition losses that the committee approved, if the task has any; of a stopped node."""
    with ChainStore.open(home.chain) as store:
        losses = [len(unpacked(valuation.losses)) for _, valuation in VALUATIONS.scan(store.load_state())]
        return {"approved_losses": sum(losses)} if losses else {}


def _watch(testnet: Testnet, nodes: Sequence[subprocess.Popen[bytes]]) -> list[Peak]:
    """Sample the nodes until all have settled all rounds, and the contributions are paid."""
    peaks, end_s = [Peak() for _ in nodes], time.monotonic() + RUN_DEADLINE_S
    for home in testnet.homes:
        while not _is_over(testnet, home):
            for _ in range(SAMPLES_PER_STATUS):
                if time.monotonic() > end_s or any(node.poll() is not None for node in nodes):
                    raise click.ClickException("a node has ended, or is too slow: use --keep and read the logs")
                for peak, node, own in zip(peaks, nodes, testnet.homes, strict=True):
                    peak.sample(node.pid, own)
                time.sleep(SAMPLE_S)
    return peaks


def measure(testnet: Testnet, clients: int, mbit: int, keep_rounds: int) -> dict[str, Any]:
    """Run a testnet whose first `clients` nodes train. Times leave out the first round, unless it is the only one."""
    for index, home in enumerate(testnet.homes):
        change_settings(home, {"storage": {"keep_rounds": keep_rounds}, "training": {"enabled": index < clients}})
    with _running(testnet, mbit) as nodes:
        peaks = _watch(testnet, nodes)
        sent = [_status(home)["network"]["bytes_out"] for home in testnet.homes[:clients]]
    rounds, phases, _ = read_rounds(testnet.homes[0])
    later = slice(1 if len(rounds) > 1 else 0, None)
    seconds = [(settled.settled_header_ms - settled.opened_header_ms) / 1000 for settled in rounds[later]]
    task = testnet.homes[0].load_genesis().tasks[0]
    return {
        "model_mb": round(task.specification.model_bytes / MB, 1),
        "included_clients": [len(settled.included) for settled in rounds],
        "round_s": seconds,
        "last_training_s": round(_slowest_training_s(testnet, len(rounds)), 2),
        "phases_s": {name: round(statistics.median(one[name] for one in phases[later]), 2) for name in PHASES},
        "sent_mb_per_client_and_round": round(statistics.mean(sent) / len(rounds) / MB, 1),
        "peak_private_mb": [round(peak.memory_bytes / MB) for peak in peaks],
        "peak_blobs_mb": [round(peak.blob_bytes / MB) for peak in peaks],
        "predicted_blobs_mb": round(footprint(task.specification, task.terms, clients, keep_rounds).disk_bytes / MB),
        **_valuation(testnet.homes[0]),
    }


@click.command(help=__doc__)
@click.option("--nodes", default=4, type=click.IntRange(1), help="Number of validators.")
@click.option("--clients", type=click.IntRange(1), help="How many of them train; default: all.")
@click.option("--recipe", is_flag=True, help="Train the 500 MB recipe instead of ResNet-18.")
@click.option("--compression", default="none", type=click.Choice(["none", "int8"]), help="The task's setting.")
@click.option("--secure-aggregation", is_flag=True, help="The task's setting.")
@click.option("--pay", default="bfln", type=click.Choice(["bfln", "shapley"]), help="The task's setting.")
@click.option("--mbit", default=0, type=click.IntRange(0), help="Limit each node's link; 0 uses loopback.")
@click.option("--rounds", default=3, type=click.IntRange(1), help="Number of learning rounds.")
@click.option("--keep-rounds", default=0, type=click.IntRange(0), help="The nodes' storage.keep_rounds.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep the testnet in this folder.")
def main(nodes: int, clients: int | None, recipe: bool, mbit: int, keep: Path | None, **values: Any) -> None:
    if mbit and not namespaces.is_inside():
        namespaces.require_permission()
        command = namespaces.unshare_command([sys.executable, "-m", __spec__.name, *sys.argv[1:]])
        os.execvp(command[0], command)
    clients = min(clients or nodes, nodes)
    options = TestnetOptions(
        validators=nodes,
        architecture="" if recipe else "resnet18/1x8x8/10",
        recipe=str(Path(__file__).with_name("wide_recipe")) if recipe else "",
        agreed={"participants": clients, **{name: values[name] for name in SETTINGS if values[name]}},
        pay=values["pay"],
        rounds=values["rounds"],
        samples=400,
        alpha=0,
        epochs=1,
        min_clients=clients,
        control=False,
    )
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder:
        testnet = make_testnet(keep or Path(folder) / "net", options)
        click.echo(json.dumps(measure(testnet, clients, mbit, values["keep_rounds"])))


if __name__ == "__main__":
    main()
