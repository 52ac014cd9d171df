"""Validators aggregate once, while the aggregator does, and store only outputs that the chain names."""

import os
from collections import Counter

import pytest
import trio

from bflnode.consensus.chain.transaction import Available
from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.node.duties.precomputation import Computed
from bflnode.node.workers.worker_protocol import AggregateJob, UpdateMatrixJob
from tests.node.networks import eventually
from tests.node.nodes import going, opened, settled_rounds, small_network, until, until_done


async def never(*_, **__):
    await trio.sleep_forever()


def count_jobs(node, monkeypatch, before_aggregating=trio.lowlevel.checkpoint):
    counts, execute = Counter(), node.trainer._execute

    async def counted(job, on_progress):
        counts[type(job)] += 1
        if isinstance(job, AggregateJob):
            await before_aggregating()
        return await execute(job, on_progress)

    monkeypatch.setattr(node.trainer, "_execute", counted)
    return counts


async def test_all_validators_aggregate_at_the_same_time_and_only_once(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=3).homes) as nodes:

        async def all_have_begun():
            await eventually(lambda: all(count[AggregateJob] for count in counts))

        counts = [count_jobs(node, monkeypatch, all_have_begun) for node in nodes]
        async with going(nodes):
            await until_done(nodes)
    assert [(count[UpdateMatrixJob], count[AggregateJob]) for count in counts] == [(1, 1)] * 3


async def test_a_validator_aggregates_while_others_still_fetch_and_does_not_repeat_it(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path, validators=3).homes) as nodes:
        counts, work = [count_jobs(node, monkeypatch) for node in nodes], nodes[0].participant._work
        vote = work.fetch_and_vote

        async def after_the_others(duty):  # AVAILABLE needs all three votes
            await eventually(lambda: all(count[AggregateJob] for count in counts[1:]))
            return await vote(duty)

        monkeypatch.setattr(work, "fetch_and_vote", after_the_others)
        async with going(nodes):
            await until_done(nodes)
    assert [(count[UpdateMatrixJob], count[AggregateJob]) for count in counts] == [(1, 1)] * 3


@pytest.mark.slow
async def test_validators_start_again_together_if_a_model_is_excluded_after_their_early_start(tmp_path, monkeypatch):
    async with opened(small_network(tmp_path).homes) as nodes:

        def drop_a_model_after_an_early_start(node, count):
            work = node.participant._work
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
    async with opened(small_network(tmp_path).homes) as nodes:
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
    async with opened(small_network(tmp_path).homes) as nodes:
        late, store = nodes[0], Computed.store
        monkeypatch.setattr(late.participant._work, "attest", never)

        def after_a_sweep(self, blobs, wanted):
            if blobs is late.blobs:
                late.participant._work._tools.discard_scratch(trio.from_thread.run_sync(late.participant.context))
            store(self, blobs, wanted)

        monkeypatch.setattr(Computed, "store", after_a_sweep)
        monkeypatch.setattr(late.exchange, "attempt", never)
        async with going(nodes):
            await until_done(nodes)
            await eventually(lambda: all(map(late.blobs.has, settled_rounds(late)[0].aggregation.outputs)))


async def test_files_of_cancelled_jobs_are_deleted(tmp_path):
    async with opened(small_network(tmp_path, validators=1).homes) as [node]:
        task = node.participant.context().tasks[0].key[:32]
        left, foreign = (node.home.scratch / f"output0-{key}-1-7.safetensors.partial" for key in (task, "0" * 32))
        for path in (left, foreign):
            path.touch()
            os.utime(path, (0, 0))
        async with going([node]):
            await until_done([node])
            await eventually(lambda: list(node.home.scratch.iterdir()) == [foreign])
