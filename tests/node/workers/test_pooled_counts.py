"""Class counts on their way from the sites' updates into a round's outputs."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.specification import AggregationFunctionId, Similarity, StrategyId
from bflnode.consensus.chain.terms import BFLN_TERMS, NO_BLOB, Compression
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.rounds.duties import OfferedModel
from bflnode.fl.data.samples import LabelledData, Shard, numbered_classes, save_shard
from bflnode.fl.models.task_model import compressed_format, file_table, task_model
from bflnode.fl.tensors.weights import InvalidWeights, parse, serialize, stored_counts
from bflnode.node.workers.aggregation.schemes import RoundInputs, round_scheme
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.job_files import is_unchanged, read_counts, write_trained
from bflnode.node.workers.jobs import TrainJob
from bflnode.storage.blob_store import BlobStore
from tests.consensus.setups import SPECIFICATION

MODEL = task_model("mlp/1x1x2/2")

TASK = replace(
    SPECIFICATION,
    architecture=MODEL.id,
    classes=2,
    model_bytes=file_table(MODEL, has_counts=True).layout.size_bytes,
    rule=StrategyId.PRIOR_ROWS,
    similarity=Similarity.UPDATES,
    shared_permille=0,
)

GROUPS = replace(BFLN_TERMS, has_group_models=True)
INT8 = replace(GROUPS, compression=Compression.INT8, compressed_bytes=compressed_format(MODEL).size_bytes + 16)

COUNTS = (1470, 30), (80, 20), (70, 30), (90, 10)
"""The first site is larger than the round's cap of 400 samples."""


@pytest.fixture
def blobs(tmp_path):
    return BlobStore(tmp_path / "blobs")


def update(blobs, seed, counts, *, compresses=False):
    """The file of an update of the initial model, which has the seed 0."""
    base = blobs.path(blobs.put(MODEL.network.initial_weights(0)))
    job = TrainJob(MODEL.id, str(base), "", f"{base}.sent", compresses=compresses, class_counts=counts)
    write_trained(job, MODEL, parse(MODEL.network.initial_weights(seed), MODEL.table))
    return blobs.put_file(Path(job.output_path))


def outputs(blobs, folder, updates, labels=(0, 0, 0, 0), task=TASK, terms=GROUPS):
    base = blobs.put(MODEL.network.initial_weights(0))
    sizes = [sum(counts) for counts in COUNTS]
    clients = [OfferedModel(0, b"", min(size, 400), b"\3", base, NO_BLOB, 0, registered=size) for size in sizes]
    inputs = RoundInputs(
        slot=Slot(NO_BLOB, 1, 0),
        clients=clients,
        updates=tuple(updates),
        bases=(base,) * 4,
        probe_seed=NO_BLOB,
        opening=None,
        state=NO_BLOB,
        has_global_model=True,
    )
    paths = {blob: str(blobs.path(blob)) for blob in (base, *updates)}
    plan = round_scheme(task, terms, blobs).plan_outputs(inputs, paths, bytes(12), labels, folder.joinpath)
    run_job(plan.job, lambda *_: None, 1)
    return [path.read_bytes() for path in plan.files]


def honest(blobs, *, compresses=False):
    return [update(blobs, seed, counts, compresses=compresses) for seed, counts in enumerate(COUNTS, 1)]


@pytest.mark.parametrize("terms", [GROUPS, INT8], ids=["whole", "compressed"])
@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ((0, 0, 0, 0), [(1710, 90)] * 2),
        ((0, 1, 1, 1), [(1470, 30), (240, 60), (240, 60)]),
        ((0, 0, 1, 1), [(1550, 50), (160, 40), (1710, 90)]),
    ],
)
def test_each_output_has_the_uncapped_counts_of_its_sites(blobs, tmp_path, terms, labels, expected):
    updates = honest(blobs, compresses=terms is INT8)
    for blob in updates:
        round_scheme(TASK, terms, blobs).update_check().run(blob)

    assert [*map(stored_counts, outputs(blobs, tmp_path, updates, labels, terms=terms))] == expected


def test_robust_aggregation_keeps_the_cap(blobs, tmp_path):
    task = replace(TASK, combination=AggregationFunctionId.MEDIAN)

    assert stored_counts(outputs(blobs, tmp_path, honest(blobs), task=task, terms=BFLN_TERMS)[-1]) == (632, 68)


def test_counts_change_no_weight(blobs, tmp_path):
    counted = outputs(blobs, tmp_path, honest(blobs))[-1]
    plain = [update(blobs, seed, ()) for seed in range(1, 5)]

    expected = outputs(blobs, tmp_path, plain, task=replace(TASK, model_bytes=MODEL.size_bytes))[-1]
    assert serialize(parse(counted, MODEL.table)) == expected


@pytest.mark.parametrize(("rule", "epsilon_milli"), [(StrategyId.PAA, 0), (StrategyId.PRIOR_ROWS, 1000)])
def test_a_task_that_learns_the_rates_has_no_counts_in_its_outputs(blobs, tmp_path, rule, epsilon_milli):
    task, terms = replace(TASK, rule=rule, shared_permille=1000), replace(BFLN_TERMS, epsilon_milli=epsilon_milli)

    assert {*map(len, outputs(blobs, tmp_path, honest(blobs), task=task, terms=terms))} == {MODEL.size_bytes}


@pytest.mark.parametrize("terms", [GROUPS, INT8], ids=["whole", "compressed"])
def test_an_update_needs_counts_unless_it_is_its_base_model(blobs, tmp_path, terms):
    check, base = round_scheme(TASK, terms, blobs).update_check(), blobs.put(MODEL.network.initial_weights(0))
    same, moved = (blobs.path(update(blobs, seed, (9, 1), compresses=terms is INT8)) for seed in (0, 1))

    with pytest.raises(InvalidWeights, match="wrong size"):
        check.run(update(blobs, 1, (), compresses=terms is INT8))
    assert [is_unchanged(one, blobs.path(base), MODEL) for one in (same, moved)] == [True, False]
    assert check.accepts_base
    updates = [*honest(blobs, compresses=terms is INT8)[:3], base]
    assert stored_counts(outputs(blobs, tmp_path, updates, terms=terms)[-1]) == (1620 + 50, 80 + 50)


def test_sites_that_all_reveal_one_model_keep_its_counts(blobs, tmp_path):
    shared = update(blobs, 0, (7, 2))

    assert stored_counts(outputs(blobs, tmp_path, [shared] * 4)[-1]) == (7, 2)


def test_a_site_sends_noisy_counts_that_repeat_and_zeros_without_a_secret(tmp_path):
    model = task_model("linear/1x1x2/10")
    rows = LabelledData(np.ones((200, 1, 1, 2), np.float32), np.arange(200) % 10, numbered_classes(10))
    save_shard(tmp_path / "shard.npz", Shard(rows, rows))
    (tmp_path / "base").write_bytes(model.network.initial_weights(0))
    job = TrainJob(model.id, *(str(tmp_path / name) for name in ("base", "shard.npz", "sent")), epochs=1)

    def sent(secret, seed):
        run_job(replace(job, class_counts=(0,) * 10, counts_secret=secret, seed=seed), lambda *_: None, 1)
        return read_counts(job.output_path, 10)

    assert sent(b"secret", 1) == sent(b"secret", 2) != (20,) * 10
    assert sent(b"secret", 1) == pytest.approx((20,) * 10, abs=12)
    assert sent(b"", 1) == (0,) * 10
