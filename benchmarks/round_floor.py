"""Measures the work that a round of a large model cannot avoid, without nodes, consensus or an event loop.

Run with `python -m benchmarks.round_floor`. One process per node passes each other node's model through the steps of a
download, in a plain loop. Then it screens, compares and aggregates the models, and stores the outputs. Files stay until
the end of a run, as in a testnet.

A real round also has five blocks, builds the model that training starts from, stores the trained and the personalised
model, and checks each update. With --compare, floor and testnet take turns, and each pair gives one ratio: the round
time without training, divided by the floor. That ratio needs an idle machine: under load, Linux gives the testnet's
eight sessions more CPU time than the floor's one.
"""

import multiprocessing
import os
import socket
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Any

import click
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from benchmarks.network import run_testnet
from benchmarks.validator_memory import jobs, write_models
from bflnode.consensus.codec.blob import CHUNK_BYTES
from bflnode.fl.support.cores import limit_cores
from bflnode.node.p2p.transport.secure_channel import MAX_PLAIN_BYTES
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.workers.worker_jobs import run_job
from bflnode.node.workers.worker_protocol import AggregateJob, LookAhead, ScreenJob, Start
from bflnode.storage.blob_files import stage

ARCHITECTURE = "resnet18/1x8x8/10"
NONCE = bytes(12)


class Steps:
    """CPU seconds by step."""

    def __init__(self) -> None:
        self.seconds: Counter[str] = Counter()

    def run(self, name: str, step: Callable[..., Any], *arguments: Any) -> Any:
        start_s = time.process_time()
        result = step(*arguments)
        self.seconds[name] += time.process_time() - start_s
        return result


def download(source: Path, target: Path, steps: Steps) -> None:
    """Both ends of a transfer over loopback."""
    cipher = ChaCha20Poly1305(os.urandom(32))
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sender,
        server.accept()[0] as receiver,
        source.open("rb", buffering=0) as original,
        target.open("wb", buffering=0) as copy,
    ):
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while chunk := steps.run("reading and sockets", original.read, CHUNK_BYTES):
            digest = sha256()
            for start in range(0, len(chunk), MAX_PLAIN_BYTES):
                piece = memoryview(chunk)[start : start + MAX_PLAIN_BYTES]
                sealed = steps.run("encryption and decryption", cipher.encrypt, NONCE, piece, None)
                steps.run("reading and sockets", sender.sendall, sealed)
                sealed = steps.run("reading and sockets", receiver.recv, len(sealed), socket.MSG_WAITALL)
                steps.run(
                    "hashing",
                    digest.update,
                    steps.run("encryption and decryption", cipher.decrypt, NONCE, sealed, None),
                )
            steps.run("writing downloads", copy.write, chunk)


def node(folder: Path, name: str, nodes: int) -> Counter[str]:
    """One node's round."""
    limit_cores(max(1, len(os.sched_getaffinity(0)) // nodes))  # as in a testnet
    steps = Steps()
    for peer in range(nodes - 1):
        download(folder / "0", folder / f"{name}-{peer}", steps)
    matrix, aggregation = jobs(folder, ARCHITECTURE, nodes, "mean")
    assert isinstance(aggregation, AggregateJob)
    outputs = [folder / f"{name}-output{label}" for label in range(2)]
    start = Start(str(folder / "base"), LookAhead(str(folder / "before"), 0.5))
    screen = ScreenJob(ARCHITECTURE, aggregation.input_paths, (start,) * nodes)
    steps.run("screening", run_job, screen, lambda *_: None, 1)
    steps.run("similarities", run_job, matrix, lambda *_: None, 1)
    aggregation = replace(aggregation, output_paths=tuple(map(str, outputs)))
    steps.run("aggregating and writing outputs", run_job, aggregation, lambda *_: None, 1)
    steps.run("hashing", stage, [folder / "0", *outputs])
    return steps.seconds


def compare_with_testnet(folder: Path, nodes: int, rounds: int, floor_s: float) -> float:
    """Run a testnet, whose first round warms up, and return its round time as a multiple of the floor."""
    os.sync()  # the floor's files would be written to disk during the rounds
    options = TestnetOptions(
        validators=nodes, architecture=ARCHITECTURE, samples=400, alpha=0, epochs=1, rounds=rounds + 1, control=False
    )
    found = run_testnet(replace(options, clusters=2, seed=1, agreed={"compression": "none"}), folder, transfers=1)
    phases = ", ".join(f"{name} {seconds:.2f}" for name, seconds in found.phases_s.items())
    click.echo(f"  real round without training: {found.protocol_s:.2f} s, {found.protocol_s / floor_s:.2f} x the floor")
    click.echo(f"  phases: {phases}; training {found.training_s:.2f}; {found.cpu_s:.2f} CPU s per node without worker")
    return found.protocol_s / floor_s


def measure_floor(folder: Path, nodes: int, rounds: int) -> float:
    """Print the floor's steps, and return its median seconds per round."""
    write_models(folder, ARCHITECTURE, is_compressed=False)
    os.sync()  # earlier files would be written to disk during the rounds
    walls, found = [], []
    with multiprocessing.get_context("fork").Pool(nodes) as pool:
        for number in range(rounds):
            start_s = time.monotonic()
            found += pool.starmap(node, [(folder, f"{number}-{own}", nodes) for own in range(nodes)], 1)
            walls.append(time.monotonic() - start_s)
    click.echo(f"{nodes} nodes: {statistics.median(walls):.2f} s ({min(walls):.2f} to {max(walls):.2f})")
    for step in found[0]:
        click.echo(f"  {step}: {statistics.median(one[step] for one in found):.2f} CPU s per node")
    click.echo(f"  in all: {statistics.median(sum(one.values()) for one in found):.2f} CPU s per node")
    return statistics.median(walls)


@click.command(help=__doc__)
@click.option("--nodes", default=[4, 8], type=click.IntRange(2), multiple=True, help="Repeatable.")
@click.option("--rounds", default=3, type=click.IntRange(1), help="The figures are medians over these.")
@click.option("--compare", is_flag=True, help="Also measure a real round, and print its ratio to the floor.")
@click.option("--pairs", default=5, type=click.IntRange(1), help="Runs of each side with --compare.")
def main(nodes: tuple[int, ...], rounds: int, compare: bool, pairs: int) -> None:
    for count in nodes:
        ratios = []
        for _ in range(pairs if compare else 1):
            with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as name:
                floor_s = measure_floor(Path(name), count, rounds)
                if compare:
                    ratios.append(compare_with_testnet(Path(name) / "testnet", count, rounds, floor_s))
        if ratios:
            spread = f"median of {pairs} pairs, {min(ratios):.2f} to {max(ratios):.2f}"
            click.echo(f"{count} nodes: {statistics.median(ratios):.2f} x the floor ({spread})")


if __name__ == "__main__":
    main()
