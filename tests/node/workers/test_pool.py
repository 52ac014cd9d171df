"""Scheduling of jobs, in virtual time. `tests/reliability/concurrency.py` uses real processes."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.fl.recipes.installation import Installation
from bflnode.node.workers import pool
from bflnode.node.workers.gpus import Gpu, Gpus
from bflnode.node.workers.trainer import TrainerStatus
from bflnode.node.workers.worker_protocol import CoalitionsJob, RecipeRun, SumJob, TrainJob, WarmUpJob


class SleepingTrainer:
    process_id = None

    def status(self):
        return TrainerStatus(None, 0.0, "", 0, self.process_id)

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
    monkeypatch.setattr(pool, "make_trainer", lambda *_: trainers.append(SleepingTrainer()) or trainers[-1])
    workers = pool.TrainerPool(Path("run"), None, None, parallel_jobs=2)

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


class RecipeTrainer(SleepingTrainer):
    """A job takes a second per epoch, returns its start, and leaves a recipe's process."""

    has_recipe = False

    async def run(self, job, _=None):
        self.process_id, started_s = 1, trio.current_time()
        await trio.sleep(job.epochs)
        self.has_recipe = True
        return started_s

    async def stop_recipes(self, is_over):
        self.has_recipe &= not is_over(b"task")


@pytest.mark.parametrize(
    ("device", "frozen", "baseline_s", "deadline_s", "waited_s", "recipes"),
    [
        pytest.param("cpu", (), 100, 600, 0, 2, id="no turns on the CPU"),
        pytest.param("cuda", (), 100, 600, 99, 2, id="turns on a GPU"),
        pytest.param("cpu", (1,), 100, 600, 99, 1, id="one process with frozen weights"),
        pytest.param("cpu", (1,), 900, 600, 150, 1, id="the chain waits three times as long as the last round"),
        pytest.param("cuda", (), 100, 120, 10, 2, id="the deadline comes first"),
    ],
)
async def test_training_waits_for_its_baseline_unless_that_would_cost_the_round(
    monkeypatch, autojump_clock, device, frozen, baseline_s, deadline_s, waited_s, recipes
):
    trainers = [RecipeTrainer()]
    monkeypatch.setattr(pool, "make_trainer", lambda *_: trainers.append(RecipeTrainer()) or trainers[-1])
    workers = pool.TrainerPool(Path("run"), None, None, 1, Gpus(device=device, _gpus=[Gpu("GPU 0", "0")]))
    recipe = RecipeRun(Installation("", "", "", "", "", frozen=frozen), task=b"task")
    job = TrainJob("", "", "", "", epochs=100, recipe=recipe)

    await workers.run(job)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(workers.run_baseline, replace(job, epochs=baseline_s), trainers[0], deadline_s)
        await trio.sleep(1)
        assert await workers.run(job) == 101 + waited_s
    assert sum(trainer.has_recipe for trainer in trainers) == recipes
