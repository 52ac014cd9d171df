"""Validators aggregate once, while the aggregator does, and store only outputs that the chain names."""

import logging
import os
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.transaction import Available
from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.node.duties import validator
from bflnode.node.duties.precomputation import Computed
from bflnode.node.runtime.health.round_log import ROUND_LOGGER
from bflnode.node.testnets import homes
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.report import make_report
from bflnode.node.workers.handle import WorkerError
from bflnode.node.workers.jobs import AggregateJob, MatrixJob, ScreenJob, SumJob, TrainJob, UpdateMatrixJob
from tests.node.networks import eventually
from tests.node.nodes import (
    by_command,
    going,
    learning_round,
    let_pass,
    opened,
    settled_rounds,
    small_network,
    task_status,
    until,
    until_done,
)


async def never(*_, **__):
    await trio.sleep_forever()


def count_jobs(node, monkeypatch, before_aggregating=trio.lowlevel.checkpoint):
    counts, execute = Counter(), node.workers._execute

    async def counted(job, on_progress):
        counts[type(job)] += 1
        if isinstance(job, AggregateJob | SumJob):
            await before_aggregating()
        return await execute(job, on_progress)

    monkeypatch.setattr(node.workers, "_execute", counted)
    return counts


async def test_all_validators_aggregate_at_the_same_time_and_only_once(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=3).homes) as nodes:

        async def all_have_begun():
            await eventually(lambda: all(count[AggregateJob] for count in counts))

        counts = [count_jobs(node, monkeypatch, all_have_begun) for node in nodes]
        async with going(nodes):
            await until_done(nodes)
    assert [(count[ScreenJob], count[UpdateMatrixJob], count[AggregateJob]) for count in counts] == [(1, 0, 1)] * 3


async def test_a_validator_aggregates_while_others_still_fetch_and_does_not_repeat_it(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=3).homes) as nodes:
        counts, work = [count_jobs(node, monkeypatch) for node in nodes], nodes[0].duty_runner._work
        vote = work.fetch_and_vote

        async def after_the_others(duty):  # AVAILABLE needs all three votes
            await eventually(lambda: all(count[AggregateJob] for count in counts[1:]))
            return await vote(duty)

        monkeypatch.setattr(work, "fetch_and_vote", after_the_others)
        async with going(nodes):
            await until_done(nodes)
    assert [(count[ScreenJob], count[UpdateMatrixJob], count[AggregateJob]) for count in counts] == [(1, 0, 1)] * 3


@pytest.mark.slow
async def test_validators_start_again_together_if_a_model_is_excluded_after_their_early_start(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=4).homes) as nodes:

        def drop_a_model_after_an_early_start(node, count):
            work = node.duty_runner._work
            vote = work.fetch_and_vote

            async def without_the_first(duty):
                await vote(duty)
                await eventually(lambda: count[AggregateJob])
                return Available(duty.slot, bitmap({model.index for model in duty.models[1:]}, duty.clients))

            monkeypatch.setattr(work, "fetch_and_vote", without_the_first)

        async def all_have_begun_as_often():
            await eventually(lambda: len({count[AggregateJob] for count in counts}) == 1)

        counts = [count_jobs(node, monkeypatch, all_have_begun_as_often) for node in nodes]
        for node, count in zip(nodes, counts, strict=True):
            drop_a_model_after_an_early_start(node, count)
        async with going(nodes):
            await until_done(nodes)
            assert len(settled_rounds(nodes[0])[0].included) == 3
    assert [count[AggregateJob] for count in counts] == [2] * 4


@pytest.mark.slow
async def test_a_validator_that_the_quorum_overtakes_keeps_its_outputs(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=4).homes) as nodes:
        late = nodes[0]

        async def after_the_round():
            await until(late, lambda: bool(settled_rounds(late)))

        count_jobs(late, monkeypatch, after_the_round)
        async with going(nodes):
            await until_done(nodes)
            (settled,) = settled_rounds(late)
            await eventually(lambda: all(map(late.blobs.has, settled.aggregation.outputs)))
            await eventually(lambda: not list(late.home.scratch.iterdir()))
    assert late.key.account not in {vote.account for vote in settled.attestations}


@pytest.mark.slow
async def test_outputs_that_are_ready_when_the_task_ends_survive_the_sweep(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=4).homes) as nodes:
        late, store = nodes[0], Computed.store
        monkeypatch.setattr(late.duty_runner._work, "attest", never)

        def after_a_sweep(self, blobs, wanted):
            if blobs is late.blobs:
                late.duty_runner._work._tools.discard_scratch(trio.from_thread.run_sync(late.duty_runner.context))
            store(self, blobs, wanted)

        monkeypatch.setattr(Computed, "store", after_a_sweep)
        monkeypatch.setattr(late.exchange, "attempt", never)
        async with going(nodes):
            await until_done(nodes)
            await eventually(lambda: all(map(late.blobs.has, settled_rounds(late)[0].aggregation.outputs)))


async def test_files_of_cancelled_jobs_are_deleted(tmp_path):
    async with opened(small_network(tmp_path, validators=1).homes) as [node]:
        task = node.duty_runner.context().tasks[0].key[:32]
        left, foreign = (node.home.scratch / f"output0-{key}-1-7.safetensors.partial" for key in (task, "0" * 32))
        for path in (left, foreign):
            path.touch()
            os.utime(path, (0, 0))
        async with going([node]):
            await until_done([node])
            await eventually(lambda: list(node.home.scratch.iterdir()) == [foreign])


def is_aggregating(node, attempt):
    current = learning_round(node)
    return current is not None and (current.phase, current.slot.attempt) == (Phase.AGGREGATE, attempt)


async def miss_the_deadline(nodes, monkeypatch, attempt):
    await until(nodes[0], lambda: is_aggregating(nodes[0], attempt))
    await let_pass(nodes, monkeypatch, lambda: not is_aggregating(nodes[0], attempt))


def patient_network(directory, monkeypatch, **options):
    """A network whose aggregation is late only when a test advances the clock, also on a busy machine."""
    deadlines = replace(homes._local_deadlines(3), aggregate_ms=120_000)
    monkeypatch.setattr(homes, "_local_deadlines", lambda _: deadlines)
    return small_network(directory, **{"validators": 3} | options)


@asynccontextmanager
async def slow_validators(directory, monkeypatch, **options):
    """Running nodes that have begun to compute outputs, their job counts, and the event that lets them finish."""
    async with opened(patient_network(directory, monkeypatch, **options).homes) as nodes:
        may_finish = trio.Event()
        counts = [count_jobs(node, monkeypatch, may_finish.wait) for node in nodes]
        async with going(nodes):
            await eventually(lambda: all(count[AggregateJob] + count[SumJob] for count in counts))
            yield nodes, counts, may_finish


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"agreed": {"secure_aggregation": True}}], ids=["screened", "masked"])
async def test_an_aggregation_that_outlasts_two_attempts_is_computed_once(tmp_path, monkeypatch, options):
    async with slow_validators(tmp_path, monkeypatch, **options) as (nodes, counts, may_finish):
        for attempt in range(2):
            await miss_the_deadline(nodes, monkeypatch, attempt)
        await until(nodes[0], lambda: is_aggregating(nodes[0], 2))
        may_finish.set()
        await until_done(nodes)
        assert settled_rounds(nodes[0])[0].slot.attempt == 2
        await eventually(lambda: not any(list(node.home.scratch.glob("expected*")) for node in nodes))
    kinds = (TrainJob, ScreenJob, UpdateMatrixJob, AggregateJob, SumJob)
    assert [max(count[kind] for kind in kinds) for count in counts] == [1] * len(nodes)


@pytest.mark.slow
async def test_a_repeated_aggregation_is_shown_and_its_round_keeps_its_accuracy(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, ROUND_LOGGER.name)
    async with slow_validators(tmp_path, monkeypatch, validators=1, clusters=1) as ([node], _, may_finish):
        await miss_the_deadline([node], monkeypatch, 0)
        await until(node, lambda: is_aggregating(node, 1))
        assert "aggregating (attempt 2)" in (await by_command(node, "status")).output
        may_finish.set()
        await until_done([node])
        await eventually(lambda: "digits round 1: " in caplog.text)
        [trained] = node.journal.entries()
    assert "digits round 1: accuracy " in caplog.text
    [line] = make_report(load_testnet(tmp_path / "net")).rounds
    assert (trained.attempt, line.attempt, line.post_accuracy) == (0, 1, trained.post_accuracy)


@pytest.mark.slow
async def test_another_probe_in_the_next_attempt_is_compared_again(tmp_path, monkeypatch):
    options = {"rule": "paa", "probe_mode": "aggregator", "validators": 1, "clusters": 1}
    async with slow_validators(tmp_path, monkeypatch, **options) as ([node], [count], may_finish):
        await miss_the_deadline([node], monkeypatch, 0)
        await eventually(lambda: count[MatrixJob] == 2)
        may_finish.set()
        await until_done([node])


@pytest.mark.slow
@pytest.mark.parametrize("void_attempts", [0, 1])
async def test_a_replacement_does_not_hold_its_result_back_until_it_is_late(tmp_path, monkeypatch, void_attempts):
    monkeypatch.setattr(validator, "HOLD_BACK_SHARE", 1 if void_attempts else 0.001)
    async with slow_validators(tmp_path, monkeypatch) as (nodes, _, may_finish):
        for node in nodes:
            (run,) = node.duty_runner._work.precomputations._runs.values()
            run.computing_since_s -= 3600

            async def unless_elected(duty, node=node, aggregate=node.duty_runner._work.aggregate):
                return await (never if learning_round(node).aggregator == node.key.account else aggregate)(duty)

            monkeypatch.setattr(node.duty_runner._work, "aggregate", unless_elected)
        await until(nodes[0], lambda: is_aggregating(nodes[0], 0))
        if void_attempts:
            await miss_the_deadline(nodes, monkeypatch, 0)
        may_finish.set()
        await until_done(nodes)
        assert settled_rounds(nodes[0])[0].slot.attempt == void_attempts


@pytest.mark.slow
async def test_the_retry_after_a_crash_also_outlasts_its_attempt(tmp_path, monkeypatch):
    async with opened(patient_network(tmp_path, monkeypatch, validators=1, clusters=1).homes) as [node]:

        async def crash_then_be_late():
            if count[AggregateJob] == 1:
                raise WorkerError("the worker process ended")
            await until(node, lambda: is_aggregating(node, 1))

        count = count_jobs(node, monkeypatch, crash_then_be_late)
        async with going([node]):
            await eventually(lambda: count[AggregateJob] == 2)
            await miss_the_deadline([node], monkeypatch, 0)
            await until_done([node])
    assert count[AggregateJob] == 2


@pytest.mark.slow
async def test_a_task_that_nobody_aggregates_ends_and_stops_its_computation(tmp_path, monkeypatch):
    async with slow_validators(tmp_path, monkeypatch, validators=1, clusters=1) as ([node], [count], may_finish):
        for attempt in range(4):
            await miss_the_deadline([node], monkeypatch, attempt)
        assert (task_status(node), count[AggregateJob]) == (TaskStatus.CANCELLED, 1)
        await eventually(lambda: not may_finish.statistics().tasks_waiting)


@pytest.mark.slow
async def test_similarities_that_differ_within_the_tolerance_need_no_second_aggregation(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=3, similarity="prototypes", clusters=1).homes) as nodes:
        counts = [count_jobs(node, monkeypatch) for node in nodes]
        for node in nodes:

            async def on_another_processor(duty, aggregate=node.duty_runner._work.aggregate):
                body = await aggregate(duty)
                first = int.from_bytes(body.triangle[:2], signed=True) - 1
                return replace(body, triangle=first.to_bytes(2, signed=True) + body.triangle[2:])

            monkeypatch.setattr(node.duty_runner._work, "aggregate", on_another_processor)
        async with going(nodes):
            await until_done(nodes)
    assert [(count[ScreenJob], count[MatrixJob], count[AggregateJob]) for count in counts] == [(1, 1, 1)] * 3
