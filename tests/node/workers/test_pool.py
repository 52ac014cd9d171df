"""Scheduling of jobs, in virtual time. `tests/reliability/concurrency.py` uses real processes."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from bflnode.node.workers import pool
from bflnode.node.workers.handle import WorkerStatus
from bflnode.node.workers.jobs import CoalitionsJob, SumJob, TrainJob, WarmUpJob


class SleepingTrainer:
    process_id = last_training = None
    is_cancelling = False

    def status(self):
        return WorkerStatus(None, 0.0, "", 0, self.process_id)

    async def run(self, job, work):
        self.process_id = 1
        await work()

    async def stop(self):
        self.process_id = None


@pytest.mark.parametrize(
    ("jobs", "starts_s", "processes"),
    [
        pytest.param([(TrainJob, 0.5), (SumJob, 1)], [0, 0.5], 1, id="short jobs share a process"),
        pytest.param([(WarmUpJob, 9), (TrainJob, 1)], [0, 9], 1, id="torch is imported once"),
        pytest.param([(TrainJob, 3600), (TrainJob, 1)], [0, 1], 2, id="quick training beside long training"),
        pytest.param([*[(TrainJob, 99)] * 3, (SumJob, 1)], [0, 1, 99, 1], 3, id="validation beside a full lane"),
        pytest.param([*[(CoalitionsJob, 99)] * 2, (SumJob, 1)], [0, 1, 1], 3, id="validation beside valuations"),
    ],
)
async def test_jobs_wait_only_briefly_or_for_their_own_lane(monkeypatch, autojump_clock, jobs, starts_s, processes):
    trainers, started = [], {}
    monkeypatch.setattr(pool, "make_worker", lambda *_: trainers.append(SleepingTrainer()) or trainers[-1])
    workers = pool.WorkerPool(Path("run"), None, None, parallel_jobs=2)

    async def run(index, kind, seconds):
        async def work():
            started[index] = trio.current_time()
            await trio.sleep(seconds)

        await trio.sleep(index / 1000)
        await workers.run(object.__new__(kind), work)

    async with trio.open_nursery() as nursery:
        for index, job in enumerate(jobs):
            nursery.start_soon(run, index, *job)
    assert [started[index] for index in range(len(jobs))] == pytest.approx(starts_s, abs=0.01)
    assert len(trainers) == processes
    with trio.move_on_after(2 * pool.IDLE_S):
        await workers.stop_idle_workers()
    assert [trainer.process_id for trainer in trainers] == [1] + [None] * (processes - 1)


async def test_a_recipe_returns_to_the_worker_in_which_it_has_trained(monkeypatch, autojump_clock):
    monkeypatch.setattr(pool, "make_worker", lambda *_: SleepingTrainer())
    workers = pool.WorkerPool(Path("run"), None, None, parallel_jobs=2)
    first, second = workers._members[0], workers._add_member()
    first.worker.process_id, second.worker.process_id = 7, 8
    job = second.worker.last_training = TrainJob("", "", "", "", recipe=SimpleNamespace(task=b"task"))
    await workers.run(job, trio.lowlevel.checkpoint)
    assert (first.worker.process_id, second.worker.process_id) == (7, 1)
