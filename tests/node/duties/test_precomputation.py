"""Validators aggregate once, while the aggregator does, and store only outputs that the chain names."""

from collections import Counter

import trio

from bflnode.node.workers.worker_protocol import AggregateJob, UpdateMatrixJob
from tests.node.networks import eventually
from tests.node.nodes import going, opened, settled_rounds, small_network, until, until_done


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


async def test_files_of_cancelled_jobs_are_deleted(tmp_path):
    async with opened(small_network(tmp_path, validators=1).homes) as [node]:
        task = node.participant.context().tasks[0].key[:32]
        left, foreign = (node.home.scratch / f"output0-{key}-1-7.safetensors.partial" for key in (task, "0" * 32))
        left.touch()
        foreign.touch()
        async with going([node]):
            await until_done([node])
            await eventually(lambda: list(node.home.scratch.iterdir()) == [foreign])
