"""One validator's work from stored updates to the aggregation, with a real worker. It runs on any release since 0.7.0.

    python validator_job.py FOLDER ARCHITECTURE CLIENTS CLUSTERS

FOLDER has the files of `validator.write_round`. The script prints its figures as JSON.
"""

import json
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any, cast

import trio

from bflnode.consensus.chain import specification as terms
from bflnode.consensus.chain.screen_records import ScreenContext, SiteContext
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.fl.models.task_model import task_model
from bflnode.node.workers.job_files import remove_results
from bflnode.node.workers.round_schemes import ModelScheme, RoundInputs
from bflnode.node.workers.trainer import open_trainer
from bflnode.node.workers.worker_protocol import InitialModelJob
from bflnode.node.workers.worker_start import worker_starter
from bflnode.storage.allocator import reuse_large_buffers, share_heap_between_threads
from bflnode.storage.blob_files import FileBytes

SAMPLE_S = 0.05


@dataclass(frozen=True)
class Client:
    samples: int
    classes: bytes


@dataclass(frozen=True)
class Files:
    """A `BlobReader` of named files."""

    paths: dict[BlobId, str]

    def get(self, blob: BlobId) -> bytes:
        return Path(self.paths[blob]).read_bytes()

    def size(self, blob: BlobId) -> int:
        return Path(self.paths[blob]).stat().st_size

    @contextmanager
    def opened(self, blob: BlobId) -> Iterator[FileBytes]:
        with Path(self.paths[blob]).open("rb") as file:
            yield FileBytes(file.fileno(), self.size(blob))


def blob_of(name: object) -> BlobId:
    return BlobId(sha256(str(name).encode()).digest())


def specification(architecture: str) -> terms.TaskSpecification:
    """The default method of 0.7.0. Only the model and the fields about aggregation matter."""
    model = task_model(architecture)
    unused = ("rounds", "reward", "clients_start", "clients_min", "clients_max", "rho", "psi", "epochs", "batch_size")
    return terms.TaskSpecification(
        name="benchmark",
        architecture=architecture,
        classes=model.classes,
        model_bytes=model.size_bytes,
        initial_model=NO_BLOB,
        clusters=2,
        probe_mode=terms.ProbeMode.PUBLIC,
        probe_set=NO_BLOB,
        validation_set=NO_BLOB,
        weighting=terms.Weighting.SAMPLES,
        rule=terms.Rule.PRIOR_ROWS,
        combination=terms.Combination.MEAN,
        hostile_permille=200,
        clip_permille=1000,
        step_permille=1250,
        momentum_permille=700,
        shared_permille=300,
        similarity=terms.Similarity.UPDATES,
        tolerance=10,
        deadlines=terms.Deadlines(*[60_000] * 6, grace_permille=0, grace_floor_ms=0),
        learning_rate_micro=1,
        **cast(dict[str, Any], dict.fromkeys(unused, 1)),
    )


def round_inputs(clients: int, classes: int) -> RoundInputs:
    """The second round of a screened task."""
    holds = (2**classes - 1).to_bytes((classes + 7) // 8, "little")
    members = [Client(100 + index, holds) for index in range(clients)]
    sites = tuple(SiteContext(index, member.samples, blob_of("before")) for index, member in enumerate(members))
    return RoundInputs(
        slot=Slot(Hash(bytes(32)), 2, 0),
        clients=members,
        updates=tuple(map(blob_of, range(clients))),
        bases=(blob_of("base"),) * clients,
        probe_seed=Hash(bytes(32)),
        opening=None,
        state=NO_BLOB,
        has_global_model=True,
        screen=ScreenContext(sites, screens_mistakes=True, uses_median_statistics=True),
    )


def cpu_s(worker: int) -> float:
    """The CPU time of this process and its worker."""
    ticks = Path(f"/proc/{worker}/stat").read_text().rpartition(")")[2].split()[11:13]
    return time.process_time() + sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def private_mb(worker: int) -> float:
    lines = Path(f"/proc/{worker}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:")) * 1024 / 10**6


async def measure(folder: Path, architecture: str, clients: int, clusters: int) -> dict[str, Any]:
    paths = {blob_of(name): str(folder / str(name)) for name in ("base", "before", *range(clients))}
    scheme = ModelScheme(specification(architecture), Files(paths), NO_BLOB, is_compressed=False)
    inputs, check = round_inputs(clients, task_model(architecture).classes), scheme.update_check()
    figures: dict[str, Any] = {"private_mb": 0.0}

    @contextmanager
    def timed(name: str) -> Iterator[None]:
        started_s = time.monotonic()
        yield
        figures[name] = time.monotonic() - started_s

    async def watch_memory(worker: int) -> None:
        while True:
            figures["private_mb"] = max(figures["private_mb"], private_mb(worker))
            await trio.sleep(SAMPLE_S)

    async with open_trainer(folder / "run", worker_starter()) as trainer, trio.open_nursery() as watchers:
        await trainer.run(InitialModelJob("linear/1x8x8/2", 0, str(folder / "started")))  # a node's worker is running
        worker = trainer.status().process_id or 0
        watchers.start_soon(watch_memory, worker)
        cpu_before_s = cpu_s(worker)
        with timed("total_s"):
            with timed("checks_s"):
                async with trio.open_nursery() as checks:
                    for blob in inputs.updates:
                        checks.start_soon(trio.to_thread.run_sync, check.run, blob)
            with timed("screening_s"):
                screening = scheme.screen_job(inputs, paths)
                assert screening is not None
                inputs = inputs.screened(await trainer.run(screening))
            assert inputs.triangle is not None, "no update is clipped"
            with timed("aggregation_s"):
                labels = tuple(index % clusters for index in range(len(inputs.updates)))
                plan = scheme.plan_outputs(inputs, paths, inputs.triangle, labels, lambda name: folder / f"out{name}")
                result = await trainer.run(plan.job)
            with timed("hashing_s"):
                body, _ = await trio.to_thread.run_sync(scheme.collect, inputs, plan, result)
        figures["cpu_s"] = cpu_s(worker) - cpu_before_s
        watchers.cancel_scope.cancel()
    remove_results(plan.files)
    measured = [(update.norm, update.agreement, update.sketch) for update in inputs.verdicts]
    return figures | {"digest": sha256(repr((measured, body.triangle, body.outputs)).encode()).hexdigest()}


if __name__ == "__main__":
    share_heap_between_threads()
    reuse_large_buffers()
    print(json.dumps(trio.run(measure, Path(sys.argv[1]), sys.argv[2], *map(int, sys.argv[3:]))))
