"""How long does one validator need from a round's updates to its aggregation, and how much of that is serial?

    python -m benchmarks.large_round.validator --against 591df464

The validator has the machine to itself. It checks four or sixteen stored updates of 268 MB, screens and compares them,
and writes and hashes the global model; see `validator_job.py`. With --clusters 2, it writes three models. The model is
a wide MLP of DistilBERT's size. Updates are uncompressed and in the page cache. The temporary folder needs 6 GB.

Runs on all cores alternate with those of the commit given by --against, and with runs on one core. All must give the
same bits. The serial share is the Karp-Flatt metric, (c * T_c / T_1 - 1) / (c - 1) for c cores. It includes waiting for
the disk, the memory and the GIL. The time on sixteen cores is an estimate from that share, by Amdahl's law.
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import click
import numpy as np

from benchmarks.result_tables import table
from bflnode.fl.models.task_model import task_model
from bflnode.fl.support.cores import usable_cores
from bflnode.fl.tensors.weights import parse, serialize

from .cells import cell, compared_cells

JOB = Path(__file__).with_name("validator_job.py")
ESTIMATED_CORES = 16

Run = dict[str, Any]

LABELS = {
    "total_s": "from the updates to the aggregation, s",
    "checks_s": "checking the files, s",
    "screening_s": "screening and similarities, s",
    "aggregation_s": "aggregating and writing, s",
    "hashing_s": "hashing the outputs, s",
    "cpu_s": "CPU time, s",
    "private_mb": "the worker's private memory, MB",
}


def write_round(folder: Path, architecture: str, clients: int) -> None:
    """Two rounds' base models, and updates in two groups whose steps partly agree."""
    model, random = task_model(architecture), np.random.default_rng(0)
    base = parse(model.network.initial_weights(0), model.table)
    floats = {name: tensor for name, tensor in base.items() if tensor.dtype == np.float32}
    noise = {name: (random.random(tensor.shape, np.float32) - 0.5) / 10**4 for name, tensor in floats.items()}

    def write(name: str, *shifts: int) -> None:
        moved = {key: sum((np.roll(noise[key], shift) for shift in shifts), tensor) for key, tensor in floats.items()}
        (folder / name).write_bytes(serialize({**base, **moved}))

    write("base")
    write("before", 0)
    for index in range(clients):
        write(str(index), 1, 2 + index % 2, 4 + index)


def check_out(commit: str, folder: Path) -> dict[str, str]:
    """Unpack a commit's packages, and return the environment variables with which Python imports them."""
    packages, root = ("consensus", "fl", "node", "storage"), folder / "bflnode"
    root.mkdir(parents=True)
    for trees in ([f"{commit}:package"], [commit, *packages]):
        archive = subprocess.run(["git", "archive", *trees], cwd=JOB.parents[2], stdout=subprocess.PIPE, check=False)
        if archive.returncode:
            raise click.BadParameter(f"git cannot unpack {commit}: name a commit since 0.7.0", param_hint="--against")
        subprocess.run(["tar", "-x", "-C", root], input=archive.stdout, check=True)
    return {"PYTHONPATH": str(folder)}


def run_job(arguments: Sequence[object], variables: Mapping[str, str], prefix: Sequence[str] = ()) -> Run:
    os.sync()  # earlier files would be written to disk during the run
    command = [*prefix, sys.executable, "-P", str(JOB), *map(str, arguments)]
    run: Run = json.loads(subprocess.check_output(command, env={**os.environ, **variables}))
    click.echo(json.dumps(run), err=True)
    return run


def show(ours: Sequence[Run], alone: Sequence[Run], theirs: Sequence[Run]) -> None:
    """Print medians and ranges."""
    rows = []
    for key, label in LABELS.items():
        own, single, other = ([run[key] for run in runs] for runs in (ours, alone, theirs))
        rows.append([label, cell(single), cell(own), *compared_cells(own, other)])
    cores = usable_cores()
    click.echo(table(("", "one core", f"{cores} cores", *(("other", "ratio") if theirs else ())), rows))
    if cores > 1:
        ratios = [run["total_s"] / single["total_s"] for run, single in zip(ours, alone, strict=True)]
        shares = [min(1.0, max(0.0, (cores * ratio - 1) / (cores - 1))) for ratio in ratios]
        share, alone_s = median(shares), median(run["total_s"] for run in alone)
        estimate_s = alone_s * (share + (1 - share) / ESTIMATED_CORES)
        click.echo(f"serial share: {cell(shares)}; estimate for {ESTIMATED_CORES} cores: {estimate_s:.3g} s")


def processor() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    name = next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), "unnamed")
    has_sha = any({"sha_ni", "sha2"} & set(line.split()) for line in lines)
    return f"{name}, {'with' if has_sha else 'without'} SHA instructions"


@click.command(help=__doc__.partition("\n")[0])
@click.option("--against", metavar="COMMIT", help="Compare with this commit of the repository.")
@click.option("--architecture", default="mlp/16x256x256/10", show_default=True, help="A built-in model.")
@click.option("--clients", default=[4, 16], type=click.IntRange(2), multiple=True, help="Repeatable.")
@click.option("--clusters", type=click.IntRange(1, 2), default=1, show_default=True, help="Groups of clients.")
@click.option("--repeats", type=click.IntRange(1), default=3, show_default=True, help="Runs of each kind.")
def main(*, against: str | None, architecture: str, clients: tuple[int, ...], clusters: int, repeats: int) -> None:
    click.echo(f"{processor()}; load {os.getloadavg()[0]:.2f}")
    one_core = ("taskset", "--cpu-list", str(min(os.sched_getaffinity(0))))
    with TemporaryDirectory(prefix="bflnode-bench-") as name:
        folder = Path(name)
        other = check_out(against, folder / "other") if against else None
        write_round(folder, architecture, max(clients))
        for count in clients:
            arguments = folder, architecture, count, clusters
            ours, theirs, alone = list[Run](), list[Run](), list[Run]()
            for _ in range(repeats):
                ours.append(run_job(arguments, {}))
                if other is not None:
                    theirs.append(run_job(arguments, other))
                alone.append(run_job(arguments, {}, one_core))
            if len({run["digest"] for run in (*ours, *theirs, *alone)}) > 1:
                raise click.ClickException("the runs have different results: see their digests above")
            click.echo(f"\n{count} updates of {task_model(architecture).size_bytes / 10**6:.3g} MB")
            show(ours, alone, theirs)


if __name__ == "__main__":
    main()
