"""Jobs work on models part by part: with the bits of the whole computation, and without holding a model."""

import threading
import tracemalloc
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.fl.aggregate import blocks, coalitions
from bflnode.fl.aggregate import screening as screen
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.aggregate.registry import SERVER_OPTIMISERS
from bflnode.fl.aggregate.robust import RULES
from bflnode.fl.aggregate.strategies import Aggregator, Contribution, outputs
from bflnode.fl.engines import reducer_for
from bflnode.fl.models.task_model import compressed_format, task_model
from bflnode.fl.sums.engine import RoundStart, Statistic
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.sums.site_vector import serialize_statistic
from bflnode.fl.sums.task import SumTask
from bflnode.fl.support import threads
from bflnode.fl.tensors import parts
from bflnode.fl.tensors.compression import DecodedModel, encoded
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.workers import shapley_jobs
from bflnode.node.workers.aggregation.job_planning import triangle_among
from bflnode.node.workers.handlers import rule_of, run_job
from bflnode.node.workers.job_files import LARGE_BYTES, read_models, write_result
from bflnode.node.workers.jobs import (
    AggregateJob,
    Clip,
    CoalitionsJob,
    LookAhead,
    OptimiserStep,
    RuleSettings,
    ScreenJob,
    Start,
    StatisticJob,
    SumJob,
    SumRound,
    UpdateMatrixJob,
    ValuedClient,
)

SMALL, LARGE = task_model("mlp/1x8x8/10"), task_model("mlp/3x128x128/10")
LABELS, WEIGHTS, HOLDS = (0, 1, 0, 0, 1), (3, 1, 4, 1, 5), (0b111, 0b110, 0b101, 0b1100, 0b1)


def use_cores(monkeypatch, cores):
    monkeypatch.setattr(threads, "usable_cores", lambda: cores)


@pytest.fixture(autouse=True)
def one_core(monkeypatch):
    """Each thread holds blocks of its own, so the limits on memory are per thread."""
    use_cores(monkeypatch, 1)


def run(job):
    return run_job(job, lambda *_: None, threads=1)


def clients(folder, model, is_compressed):
    """The files of five clients with two bases, and their contributions."""
    found = []
    for index, holds in enumerate(HOLDS):
        base, sent = (model.network.initial_weights(seed) for seed in (10 + LABELS[index], index))
        received, tensors = parse(base, model.table), parse(sent, model.table)
        if is_compressed:
            sent = encoded(compressed_format(model), tensors, received)
            tensors = dict(DecodedModel(compressed_format(model), sent, received))
        (folder / f"base{LABELS[index]}").write_bytes(base)
        (folder / str(index)).write_bytes(sent)
        held = [bool(holds >> category & 1) for category in range(10)]
        found.append(Contribution(sent=tensors, received=received, holds=held, weight=WEIGHTS[index]))
    return found


def aggregation(folder, model, rule):
    return AggregateJob(
        model.id,
        tuple(str(folder / str(index)) for index in range(len(LABELS))),
        WEIGHTS,
        LABELS,
        tuple(str(folder / f"output{label}") for label in range(3)),
        rule,
        tuple(str(folder / f"base{label}") for label in LABELS),
        tuple(holds.to_bytes(2, "little") for holds in HOLDS),
    )


@pytest.mark.parametrize("is_compressed", [False, True])
@pytest.mark.parametrize("combination", RULES)
@pytest.mark.parametrize(("name", "shared"), [("paa", 1000), ("prior-rows", 1000), ("prior-rows", 300)])
def test_parts_give_the_bytes_of_whole_models(tmp_path, monkeypatch, name, shared, combination, is_compressed):
    use_cores(monkeypatch, 3)
    settings = RuleSettings(name, combination, step_permille=1250, shared_permille=shared)
    sent, rule = clients(tmp_path, SMALL, is_compressed), rule_of(settings)
    whole = [*outputs(rule, sent, LABELS), *outputs(replace(rule, shared=1.0), sent, [0] * len(sent))]
    monkeypatch.setattr(parts, "CHUNK_ELEMENTS", 300)
    run(job := aggregation(tmp_path, SMALL, settings))
    assert [Path(path).read_bytes() for path in job.output_paths] == [serialize(output) for _, output in whole]


@pytest.mark.parametrize("is_compressed", [False, True])
@pytest.mark.parametrize("kept", [(0, 1, 2, 3, 4), (0, 2, 3), (4,)])
def test_screening_finds_the_similarities_of_a_separate_pass(tmp_path, kept, is_compressed):
    clients(tmp_path, SMALL, is_compressed)
    job = aggregation(tmp_path, SMALL, RuleSettings())
    starts = tuple(Start(path, LookAhead(job.base_paths[0], 0.5)) for path in job.base_paths)
    alone = run(screening := ScreenJob(SMALL.id, job.input_paths, starts))

    both = run(replace(screening, compares=True))

    models, bases = (tuple(paths[index] for index in kept) for paths in (job.input_paths, job.base_paths))
    found = triangle_among(both.triangle, [index in kept for index in range(len(starts))])
    assert found == run(UpdateMatrixJob(SMALL.id, models, bases)).triangle
    assert replace(both, triangle=None) == alone


@pytest.mark.parametrize("is_compressed", [False, True])
def test_every_number_of_cores_gives_the_same_results(tmp_path, monkeypatch, is_compressed):
    clients(tmp_path, SMALL, is_compressed)
    for module, name in ((parts, "CHUNK_ELEMENTS"), (screen, "BLOCK_ELEMENTS"), (threads, "GROUP_ELEMENTS")):
        monkeypatch.setattr(module, name, 300)
    job = aggregation(tmp_path, SMALL, RuleSettings("prior-rows", "multi-krum", shared_permille=300))
    starts = tuple(Start(path, LookAhead(job.base_paths[0], 0.5)) for path in job.base_paths)
    step = OptimiserStep(SERVER_OPTIMISERS["adam"], job.base_paths[0], "", str(tmp_path / "output-moments"))
    jobs = (
        ScreenJob(SMALL.id, job.input_paths, starts, compares=True),
        UpdateMatrixJob(SMALL.id, job.input_paths, job.base_paths),
        replace(job, clips=(Clip(1, starts[1], 0.5),), step=step),
    )

    def results(cores):
        use_cores(monkeypatch, cores)
        return [run(one) for one in jobs], {path: path.read_bytes() for path in tmp_path.glob("output*")}

    assert results(1) == results(2) == results(7)


@pytest.mark.parametrize(("max_blocks", "most"), [(blocks.MAX_BLOCKS, 7), (2 * len(LABELS), 2)])
def test_more_clients_get_fewer_threads_and_a_cancelled_job_leaves_nothing(tmp_path, monkeypatch, max_blocks, most):
    clients(tmp_path, SMALL, False)
    use_cores(monkeypatch, 7)
    monkeypatch.setattr(parts, "CHUNK_ELEMENTS", 300)
    monkeypatch.setattr(blocks, "MAX_BLOCKS", max_blocks)
    before, sizes, pool = set(threading.enumerate()), [], threads.ThreadPoolExecutor
    monkeypatch.setattr(threads, "ThreadPoolExecutor", lambda size, name: sizes.append(size) or pool(size, name))

    def interrupt(fraction, _note):
        if fraction > 0.2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt) as kept:  # as a notebook keeps the traceback
        run_job(aggregation(tmp_path, SMALL, RuleSettings()), interrupt, threads=1)

    assert kept.traceback
    assert sizes[-1] == most
    assert set(threading.enumerate()) <= before
    assert not list(tmp_path.glob("output*"))


@pytest.mark.parametrize("labels", [LABELS, (1, 0, 1, 1, 0), (0, 1, 2, 0, 1)])
def test_group_models_in_parts_are_the_whole_ones_and_a_majority_is_written_once(tmp_path, monkeypatch, labels):
    settings = RuleSettings("prior-rows", step_permille=1250, has_group_models=True)
    whole = Aggregator(rule_of(settings), clients(tmp_path, SMALL, False), labels, has_global=True)
    expected = list(map(serialize, whole.outputs()))
    paths = [tmp_path / f"output{label}" for label in range(len(expected))]
    monkeypatch.setattr(parts, "CHUNK_ELEMENTS", 300)

    run(replace(aggregation(tmp_path, SMALL, settings), labels=labels, output_paths=tuple(map(str, paths))))

    assert [path.read_bytes() for path in paths] == expected
    majorities = [label for label in set(labels) if labels.count(label) > 2]
    assert [label for label, path in enumerate(paths[:-1]) if path.samefile(paths[-1])] == majorities


def test_a_small_round_starts_no_thread(tmp_path, monkeypatch):
    clients(tmp_path, SMALL, False)
    use_cores(monkeypatch, 7)
    monkeypatch.setattr(threads, "ThreadPoolExecutor", lambda *_: pytest.fail("threads would slow it down"))
    run(job := aggregation(tmp_path, SMALL, RuleSettings("prior-rows", "multi-krum")))
    run(ScreenJob(SMALL.id, job.input_paths, tuple(Start(path, None) for path in job.base_paths), compares=True))


def peak_bytes(*jobs):
    tracemalloc.start()
    try:
        for job in jobs:
            run(job)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("combination", "is_compressed"), [("mean", False), ("norm-clipping", True)])
@pytest.mark.slow
def test_comparing_and_aggregating_hold_no_whole_model(tmp_path, combination, is_compressed):
    clients(tmp_path, LARGE, is_compressed)
    job = aggregation(tmp_path, LARGE, RuleSettings("prior-rows", combination, step_permille=1250, shared_permille=300))
    assert peak_bytes(UpdateMatrixJob(LARGE.id, job.input_paths, job.base_paths), job) < 0.75 * LARGE.size_bytes


@pytest.mark.slow
def test_screening_and_clipping_hold_no_whole_model(tmp_path):
    clients(tmp_path, LARGE, is_compressed=True)
    job = aggregation(tmp_path, LARGE, RuleSettings("prior-rows"))
    starts = tuple(Start(path, LookAhead(job.base_paths[0], 0.5)) for path in job.base_paths)
    clipped = replace(job, clips=(Clip(1, starts[1], 0.5),))
    assert peak_bytes(ScreenJob(LARGE.id, job.input_paths, starts), clipped) < 0.75 * LARGE.size_bytes


@pytest.mark.parametrize("combination", ["mean", "norm-clipping"])
def test_a_compressed_model_that_is_all_class_rows_is_not_decoded_whole(tmp_path, combination):
    model = task_model("linear/3x256x256/10")
    clients(tmp_path, model, True)
    job = aggregation(tmp_path, model, RuleSettings("prior-rows", combination, step_permille=1250, shared_permille=300))
    assert peak_bytes(job) < 1.5 * model.size_bytes, "the pieces take 8 MB, and one decoded model would add as much"


def test_a_site_writes_its_update_for_secure_fedavg_in_pieces(tmp_path):
    sent, output = clients(tmp_path, LARGE, False)[0], tmp_path / "update"
    current = SumRound(SumTask(method="mean", architecture_id=LARGE.id), 1, str(tmp_path / "base0"))
    assert peak_bytes(StatisticJob(current, str(tmp_path / "0"), str(output))) < 0.25 * LARGE.size_bytes
    update = np.concatenate([(sent.sent[name].astype(np.float64) - sent.received[name]).ravel() for name in sent.sent])
    assert output.read_bytes() == serialize_statistic(Statistic(update))


def valuation(folder, model):
    """A contribution evaluation job for five clients with different starting models."""
    inputs = np.random.default_rng(0).random((4, *model.network.input_shape), np.float32)
    (folder / "samples").write_bytes(serialize_samples(inputs, np.arange(4)))
    valued = tuple(
        ValuedClient(
            str(folder / str(at)), str(folder / f"base{label}"), LookAhead(str(folder / f"base{1 - label}"), at / 8)
        )
        for at, label in enumerate(LABELS)
    )
    return CoalitionsJob(model.id, valued, str(folder / "samples"), (b"\x00", b"\x02", b"\x1d", b"\x1f"), time_s=1e9)


def keep_nothing(monkeypatch):
    monkeypatch.setattr(coalitions, "KEPT_BYTES", 0)
    monkeypatch.setattr(shapley_jobs, "KEPT_START_BYTES", 0)


@pytest.mark.parametrize("is_compressed", [False, True])
def test_coalitions_have_the_same_losses_whatever_is_kept_in_memory(tmp_path, monkeypatch, is_compressed):
    clients(tmp_path, SMALL, is_compressed)
    job = valuation(tmp_path, SMALL)
    losses = run(job).losses
    assert len(set(losses)) == 4
    keep_nothing(monkeypatch)
    monkeypatch.setattr(parts, "CHUNK_ELEMENTS", 300)
    assert run(job).losses == losses


@pytest.mark.slow
def test_contribution_evaluation_of_a_model_beyond_the_limits_holds_only_the_model_that_it_runs(tmp_path, monkeypatch):
    clients(tmp_path, LARGE, False)
    job = valuation(tmp_path, LARGE)
    run(replace(job, time_s=0))  # imports torch
    keep_nothing(monkeypatch)
    assert peak_bytes(job) < 2.5 * LARGE.size_bytes  # as tensors and as bytes


def test_secure_fedavg_holds_no_whole_model_and_refuses_a_spoilt_sum(tmp_path):
    task, base = SumTask(method="mean", architecture_id=LARGE.id), LARGE.network.initial_weights(0)
    reducer, generator = reducer_for(task), np.random.default_rng(0)
    vectors = [encode(generator.random(reducer.length)).tobytes() for _ in range(2)]
    for name, content in zip(("base", "0", "1"), (base, *vectors), strict=True):
        (tmp_path / name).write_bytes(content)
    inputs, output = (str(tmp_path / "0"), str(tmp_path / "1")), tmp_path / "output"
    job = SumJob(SumRound(task, 1, str(tmp_path / "base")), inputs, str(output), "")
    assert peak_bytes(job) < 0.75 * LARGE.size_bytes
    whole = reducer.advance(RoundStart(1, parse(base, LARGE.table)), total(vectors, reducer.length))
    assert output.read_bytes() == serialize(whole.model)
    output.unlink()
    (tmp_path / "1").write_bytes(vectors[1][:-24] + (2**62).to_bytes(8, "little") + vectors[1][-16:])
    assert run(job).outcome == SumOutcome.SPOILT
    assert not list(tmp_path.glob("output*"))


def test_a_large_file_is_written_whole_and_checked_again_after_a_change(tmp_path):
    path, weights = tmp_path / "model", LARGE.network.initial_weights(1)
    assert write_result(path, weights) > 2 * LARGE_BYTES
    for _ in range(2):
        assert serialize(read_models([str(path)], LARGE)[0][0]) == weights
    write_result(path, weights[:-4] + np.float32("nan").tobytes())
    with pytest.raises(ValueError, match="model: not finite"):
        read_models([str(path)], LARGE)
