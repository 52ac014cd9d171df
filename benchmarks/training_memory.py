"""Peak private memory of a training job, for a dataset and for one ten times as large.

    python -m benchmarks.training_memory

Private memory is RssAnon, sampled every 5 ms in a fresh process; pages of mapped files can be evicted and do not count.
"""

import argparse
import multiprocessing
import re
import tempfile
from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.node.workers.worker_jobs import run_job
from bflnode.node.workers.worker_protocol import Noise, TrainJob


def train(job: TrainJob) -> None:
    run_job(job, lambda _fraction, _note: None, threads=1)


def peak_mb(folder: Path, name: str, images: int, *, is_private: bool) -> float:
    model, labels = architecture(f"{name}/3x64x64/2"), np.arange(images) % 2
    inputs = np.broadcast_to((99 * labels).astype(np.uint8)[:, None, None, None], (images, *model.input_shape))
    data = LabelledData(inputs, labels, ("a", "b"))
    save_shard(folder / "data", Shard(data, data.take(np.arange(20))))
    (folder / "base").write_bytes(model.initial_weights(1))
    paths = (str(folder / file) for file in ("base", "data", "output"))
    job = TrainJob(model.id, *paths, epochs=1, noise=Noise(1.0, b"secret", images) if is_private else None)
    process, peak_kib = multiprocessing.get_context("spawn").Process(target=train, args=(job,)), 0
    process.start()
    while process.exitcode is None:
        if found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
            peak_kib = max(peak_kib, int(found[1]))
        process.join(0.005)
    if process.exitcode:
        raise SystemExit("training failed")
    return peak_kib * 1024 / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--images", type=int, default=12_000, help="size of the smaller dataset; 12,288 bytes each")
    parser.add_argument("--models", default="mlp,cnn")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for name in options.models.split(","):
            for is_private in (False, True):
                small, large = (peak_mb(Path(folder), name, options.images * n, is_private=is_private) for n in (1, 10))
                kind = "DP-SGD" if is_private else "ordinary"
                print(f"{name}, {kind}: {small:.0f} MB and {large:.0f} MB, ratio {large / small:.2f}", flush=True)


if __name__ == "__main__":
    main()
