"""What the jobs of a trainer do, without the process around them."""

from dataclasses import replace
from pathlib import Path

import numpy as np

from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.fl.data.samples import LabelledData, Shard, numbered_classes, save_shard
from bflnode.fl.dp.accounting import CLIP
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.weights import parse
from bflnode.fl.train.local import evaluate
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import Job, Noise, Result, TrainJob, TrainResult

LINEAR = architecture("linear/1x1x400/2")
SAMPLES = 200


def done(job: Job) -> Result:
    return run_job(job, lambda _fraction, _note: None, 1)


def test_a_client_trains_with_the_noise_that_its_task_asks_for_and_a_restarted_one_sends_the_same(
    tmp_path: Path,
) -> None:
    inputs = np.random.default_rng(0).normal(size=(SAMPLES, *LINEAR.input_shape)).astype(np.float32)
    labels = (inputs[:, 0, 0, 0] > 1).astype(np.int64)
    rows = LabelledData(inputs, labels, numbered_classes(2))
    save_shard(tmp_path / "shard.npz", Shard(rows, rows))
    (tmp_path / "base").write_bytes(LINEAR.initial_weights(0))
    noise = Noise(7.0, tagged_hash("test"))
    job = TrainJob(LINEAR.id, str(tmp_path / "base"), str(tmp_path / "shard.npz"), str(tmp_path / "open"), epochs=2)

    bare = done(replace(job, noise=replace(noise, size=0.0)))
    trained = [done(replace(job, noise=noise, output_path=str(tmp_path / name))) for name in ("first", "again")]

    assert (tmp_path / "first").read_bytes() == (tmp_path / "again").read_bytes()
    weights = [parse((tmp_path / name).read_bytes(), LINEAR.table)["decision.weight"] for name in ("open", "first")]
    # Two steps add the noise of two to the sum, and a step divides by the samples.
    expected = CLIP * noise.size * np.sqrt(2) * job.learning_rate / SAMPLES
    assert np.isclose(np.std(weights[1] - weights[0]), expected, rtol=0.1)
    assert isinstance(bare, TrainResult)
    assert bare.samples == SAMPLES
    measured = evaluate(LINEAR, (tmp_path / "again").read_bytes(), rows, rows, is_fitted=True)
    assert isinstance(trained[1], TrainResult)
    assert measured.accuracy == trained[1].post_accuracy
