"""Measures the private memory of a validator's jobs as the number of clients grows.

Run with `python -m benchmarks.validator_memory`. The clients share four files, which costs a job as much private memory
as different files would, and spares the disk.

The node process adds about 130 MB to the worker. Recorded for aggregation / contribution evaluation with
`--compressed`: 461 / 505 MB for `mlp/3x128x128/10` with 256 clients and `--combination median`, and 71 / 568 MB for
`linear/3x224x224/100` with 32 clients. Those were on one core; each further thread holds its own blocks.
"""

import math
import multiprocessing
import tempfile
import time
from pathlib import Path

import click
import numpy as np

from benchmarks.large_models import MB, _private_bytes
from bflnode.fl.aggregate.prototypes import serialize_samples
from bflnode.fl.models.task_model import compressed_format, task_model
from bflnode.fl.tensors.compression import compress
from bflnode.fl.tensors.weights import parse
from bflnode.node.workers.worker_jobs import run_job
from bflnode.node.workers.worker_protocol import (
    AggregateJob,
    CoalitionsJob,
    Job,
    LookAhead,
    RuleSettings,
    UpdateMatrixJob,
    ValuedClient,
)

FILES = 4


def write_models(folder: Path, architecture: str, is_compressed: bool) -> None:
    model = task_model(architecture)
    base = model.network.initial_weights(FILES)
    (folder / "base").write_bytes(base)
    (folder / "before").write_bytes(model.network.initial_weights(FILES + 1))
    for index in range(FILES):
        sent: bytes | memoryview = model.network.initial_weights(index)
        if is_compressed:
            sent, _ = compress(compressed_format(model), parse(sent, model.table), parse(base, model.table))
        (folder / str(index)).write_bytes(sent)


def jobs(folder: Path, architecture: str, clients: int, combination: str) -> list[Job]:
    """The similarities and the aggregation of the default strategy, with two clusters and a global model."""
    paths, bases = (
        tuple(str(folder / str(index % FILES)) for index in range(clients)),
        (str(folder / "base"),) * clients,
    )
    holds = np.packbits(np.ones(task_model(architecture).classes, np.uint8), bitorder="little").tobytes()
    aggregation = AggregateJob(
        architecture,
        paths,
        weights=(1,) * clients,
        labels=tuple(index % 2 for index in range(clients)),
        output_paths=tuple(str(folder / f"output{label}") for label in range(3)),
        rule=RuleSettings("prior-rows", combination, step_permille=1250, shared_permille=300),
        base_paths=bases,
        classes=(holds,) * clients,
    )
    return [UpdateMatrixJob(architecture, paths, bases), aggregation]


def valuation(folder: Path, architecture: str, clients: int) -> Job:
    """The losses of two coalitions, if every client started from a model of its own, which costs the most memory."""
    inputs = np.zeros((100, *task_model(architecture).network.input_shape), np.float32)
    (folder / "samples").write_bytes(serialize_samples(inputs, np.arange(len(inputs)) % 2))
    valued = tuple(
        ValuedClient(
            str(folder / str(index % FILES)), str(folder / "base"), LookAhead(str(folder / "before"), index / 512)
        )
        for index in range(clients)
    )
    masks = tuple(members.to_bytes((clients + 7) // 8, "little") for members in (1, 2**clients - 2))
    return CoalitionsJob(architecture, valued, str(folder / "samples"), masks, time_s=math.inf)


def run_all(todo: list[Job]) -> None:
    for job in todo:
        run_job(job, lambda *_: None, threads=1)


def peak_of(todo: list[Job]) -> tuple[int, float]:
    """The peak private bytes and the seconds of a fresh process that does the jobs."""
    process, peak, start_s = (
        multiprocessing.get_context("spawn").Process(target=run_all, args=(todo,)),
        0,
        time.monotonic(),
    )
    process.start()
    while process.is_alive():
        peak = max(peak, _private_bytes(process.pid or 0))
        process.join(0.01)
    if process.exitcode:
        raise click.ClickException("a job has failed")
    return peak, time.monotonic() - start_s


@click.command(help=__doc__)
@click.option("--architecture", default="resnet18/1x8x8/10", help="A built-in model.")
@click.option("--clients", default=[4, 32, 256], type=click.IntRange(2), multiple=True, help="Repeatable.")
@click.option("--combination", default="mean", help="The aggregation function.")
@click.option("--compressed", is_flag=True, help="Clients send compressed updates.")
def main(architecture: str, clients: tuple[int, ...], combination: str, compressed: bool) -> None:
    click.echo(f"model: {task_model(architecture).size_bytes / MB:.0f} MB")
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder:
        write_models(Path(folder), architecture, compressed)
        for count in clients:
            for name, todo in (
                ("aggregation", jobs(Path(folder), architecture, count, combination)),
                ("contribution evaluation", [valuation(Path(folder), architecture, count)]),
            ):
                peak, seconds = peak_of(todo)
                click.echo(f"{count} clients, {name}: {peak / MB:.0f} MB, {seconds:.1f} s")


if __name__ == "__main__":
    main()
