"""Measures traffic and round time of networks with few validators and many clients.

Run with `python -m benchmarks.followers`; `--only bytes` or `--only time` selects a part. Testnets of real processes
run on this machine, one after the other. All n sites train, and V of them validate.

- bytes: a model of S = 1 MB (an MLP on the digits, enlarged to 64 x 64 pixels), at two network sizes. Bytes are message
  payloads of the whole run, with start-up, divided by its rounds.
- time: the plain digits, with V validators against n validators. A round's time is the median without the first.
  The ratio of CPU time, of all nodes and their workers, depends less on other load than the ratio of wall time.

Messages are counted after the first round. Status messages include FOLLOW requests, and votes include proposals and
certificates. The exit code is 1 if a target is missed.
"""

import json
import os
import statistics
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import click
import numpy as np
from sklearn.datasets import load_digits

from benchmarks.network import _cpu_s, _status, _wait_until_settled, read_rounds
from bflnode.node.p2p.messages import CERTIFICATES, FOLLOW, PROPOSALS, STATUS, VOTES
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.homes import make_testnet

ENLARGEMENT = 8
"""64 x 64 inputs and 64 hidden units make a model of 1.05 MB."""


@dataclass(frozen=True, slots=True)
class Run:
    """One testnet. All figures are per round; those of clients are 0 if every site validates.

    Attributes:
        included: the fewest updates that a round aggregated.
        total_bytes: sent by all nodes.
        client_bytes: sent and received by a client, mean over clients.
        client_statuses: status messages that the busiest client sent and received.
        client_votes: received by all clients.
        client_peers: the most peers of a client at the end.
        cpu_s: CPU time of all nodes and their workers, after the first round.
        worker_cpu_s: the workers' part of `cpu_s`.
        validator_cpu_s: CPU time of a validator without its workers, mean over validators.
    """

    sites: int
    validators: int
    model_bytes: int
    included: int
    round_s: float
    rounds_s: list[float]
    cpu_s: float
    worker_cpu_s: float
    validator_cpu_s: float
    total_bytes: float
    client_bytes: float
    client_statuses: float
    client_votes: float
    client_peers: int


def run_network(options: TestnetOptions) -> Run:
    """Make, run, measure and remove one testnet."""
    click.echo(f"{options.validators} validators and {options.clients} clients …", err=True)
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder:
        testnet = make_testnet(Path(folder) / "net", replace(options, min_clients=options.nodes))
        try:
            pids = [status.pid for status in processes.up(testnet)]
            begun = _wait_until_settled(testnet.homes[0], 1)
            early_cpu_s = _cpu_times_s(pids)
            early = [_status(home) for home in testnet.homes[options.validators :]]
            for home in testnet.homes:
                _wait_until_settled(home, options.rounds)
            cpu_s = _cpu_times_s(pids) - early_cpu_s
            late = [_status(home) for home in testnet.homes]
        finally:
            processes.down(testnet)
        rounds = read_rounds(testnet.homes[0])[0]
        model_bytes = testnet.homes[0].load_genesis().tasks[0].specification.model_bytes
    clients = late[options.validators :]
    messages = [_messages_per_round(*pair) for pair in zip(early, clients, strict=True)]
    client_bytes = [one["network"]["bytes_in"] + one["network"]["bytes_out"] for one in clients]
    rounds_s = [(one.settled_header_ms - one.opened_header_ms) / 1000 for one in rounds]
    cpu_s /= max(1, len(rounds) - begun)
    return Run(
        sites=options.nodes,
        validators=options.validators,
        model_bytes=model_bytes,
        included=min(len(one.included) for one in rounds),
        round_s=statistics.median(rounds_s[1:]),
        rounds_s=rounds_s,
        cpu_s=float(cpu_s.sum()),
        worker_cpu_s=float(cpu_s[-1]),
        validator_cpu_s=float(cpu_s[: options.validators].mean()),
        total_bytes=sum(one["network"]["bytes_out"] for one in late) / len(rounds),
        client_bytes=statistics.mean(client_bytes or [0]) / len(rounds),
        client_statuses=max((one[STATUS] + one[FOLLOW] for one in messages), default=0),
        client_votes=sum(one[VOTES] + one[CERTIFICATES] + one[PROPOSALS] for one in messages),
        client_peers=max((one["peers"] for one in clients), default=0),
    )


def _cpu_times_s(pids: list[int | None]) -> np.ndarray:
    """CPU time of each node and, last, of all workers. Nodes and workers are children of the testnet's launcher."""
    launcher = _stat_fields(Path(f"/proc/{pids[0]}"))[1]
    ticks = sum(map(int, _stat_fields(Path("/proc", launcher))[13:15]))  # of its ended children
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = _stat_fields(process)
            if fields[1] == launcher and int(process.name) not in pids:
                ticks += sum(map(int, fields[11:13]))
    return np.array([*map(_cpu_s, pids), ticks / os.sysconf("SC_CLK_TCK")])


def _stat_fields(process: Path) -> list[str]:
    """The fields of proc_pid_stat(5) after the command name."""
    return (process / "stat").read_text().rpartition(")")[2].split()


def _messages_per_round(before: dict[str, Any], after: dict[str, Any]) -> Counter[str]:
    """A node's messages by protocol between two statuses. A request and its response count as two."""
    rounds = after["settled_rounds"] - before["settled_rounds"]
    if rounds == 0:
        raise click.ClickException("the task ended before all clients were read: give more --rounds")
    counts: Counter[str] = Counter()
    for direction in ("messages_in", "messages_out"):
        counts.update(after["network"][direction])
        counts.subtract(before["network"][direction])
    return Counter({protocol: count / rounds for protocol, count in counts.items()})


def measure_bytes(base: TestnetOptions, sizes: list[int]) -> tuple[list[Run], list[tuple[str, float, float]]]:
    """The runs with a 1 MB model, and each measure with its value and its limit."""
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder:
        digits, path = load_digits(), Path(folder) / "digits.npz"
        images = np.kron(digits.images / 16, np.ones((ENLARGEMENT, ENLARGEMENT))).astype(np.float32)
        np.savez(path, x=images[:, None], y=digits.target)
        base = replace(base, dataset="npz", dataset_path=str(path), architecture="mlp/1x64x64/10", epochs=1)
        runs = [run_network(replace(base, clients=size - base.validators)) for size in sizes]
    rows = []
    for run in runs:
        floor_bytes = run.sites * (run.validators + 1) * run.model_bytes
        rows += [
            (f"bytes of all nodes / n(V+1)S, {run.sites} sites", run.total_bytes / floor_bytes, 1.5),
            (f"status messages of a client, {run.sites} sites", run.client_statuses, 15),
            (f"votes to clients, {run.sites} sites", run.client_votes, 0),
        ]
    growth = runs[-1].client_bytes / runs[0].client_bytes
    return runs, [*rows, (f"a client's bytes, {sizes[-1]} sites / {sizes[0]}", growth, 1.2)]


def measure_time(base: TestnetOptions, size: int) -> tuple[list[Run], list[tuple[str, float, float]]]:
    """The runs with few and with only validators, and the ratios of their wall and CPU times with the limit."""
    few, only = run_network(replace(base, clients=size - base.validators)), run_network(replace(base, validators=size))
    name = f"{few.validators} validators + {size - few.validators} clients / {size} validators"
    return [few, only], [
        (f"round time, {name}", few.round_s / only.round_s, 0.25),
        (f"CPU time, {name}", few.cpu_s / only.cpu_s, 0.25),
    ]


@click.command()
@click.option("--only", type=click.Choice(["bytes", "time"]), help="Run one part.")
@click.option("--validators", default=4, show_default=True)
@click.option("--byte-sites", default=(14, 28), nargs=2, show_default=True, help="Sites of the two traffic runs.")
@click.option("--time-sites", default=64, show_default=True, help="Sites of the two timed runs.")
@click.option("--rounds", default=4, type=click.IntRange(2), show_default=True)
@click.option("--seed", default=1, show_default=True)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def main(only: str | None, byte_sites: tuple[int, int], time_sites: int, as_json: bool, **options: Any) -> None:
    """Compare traffic and round time with their targets."""
    if min(*byte_sites, time_sites) <= options["validators"]:
        raise click.UsageError("each network needs more sites than --validators")
    base, runs, rows = TestnetOptions(control=False, alpha=0, **options), [], []
    for part, measure, size in (("bytes", measure_bytes, list(byte_sites)), ("time", measure_time, time_sites)):
        if only in (None, part):
            part_runs, part_rows = measure(base, size)
            runs, rows = runs + part_runs, rows + part_rows
    rows += [(f"updates left out, {run.sites} sites", run.sites - run.included, 0) for run in runs]
    if as_json:
        targets = [{"measure": name, "value": value, "limit": limit} for name, value, limit in rows]
        click.echo(json.dumps({"runs": [asdict(run) for run in runs], "targets": targets}, indent=2))
    else:
        for run in runs:
            click.echo(
                f"{run.validators} of {run.sites} sites validate, model {run.model_bytes / 1e6:.2f} MB: round "
                f"{run.round_s:.1f} s, {run.cpu_s:.1f} CPU s, {run.total_bytes / 1e6:.1f} MB; a client "
                f"{run.client_bytes / 1e6:.2f} MB and {run.client_peers} peers"
            )
        for name, value, limit in rows:
            click.echo(f"{name:<62}{value:7.2f}  at most {limit:<5g}{'met' if value <= limit else 'MISSED'}")
    sys.exit(any(value > limit for _, value, limit in rows))


if __name__ == "__main__":
    main()
