"""A small site's added epochs reach an own loop, and never cost the site its deadline."""

from dataclasses import replace

import pytest
import trio

from bflnode.consensus.chain.task import Participant
from bflnode.consensus.chain.terms import BFLN_TERMS, NO_BLOB
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.duties.added_epochs import TimedTraining
from bflnode.node.privacy.context import TaskView
from bflnode.node.tasks.task_file import STANDARD_TASK
from bflnode.node.workers.jobs import TrainJob

DEADLINE_S = STANDARD_TASK.deadlines.commit_ms / 1000
JOB = TrainJob("", "", "", "", training=SiteTraining(min_steps=100))


class Machine:
    """Stands for a worker that needs so many seconds with the minimum of steps, and a twentieth without."""

    def __init__(self, seconds):
        self.seconds, self.started = seconds, 0

    async def run(self, job):
        self.started += 1
        await trio.sleep(self.seconds if job.training.min_steps else self.seconds / 20)
        return job.epochs, job.training.min_steps


def task(architecture="mlp/1x8x8/10", samples=100):
    site = Participant(bytes(32), samples, (samples,), bytes(32), NO_BLOB, 0, False, 0)
    terms = replace(BFLN_TERMS, min_steps=100)
    return TaskView(bytes(32), replace(STANDARD_TASK, architecture=architecture), terms, participant=site)


@pytest.mark.parametrize(("samples", "epochs"), [(30, 100), (100, 50), (2_000, 5)])
async def test_an_own_loop_gets_the_added_epochs(samples, epochs):
    assert await TimedTraining(Machine(0)).run(JOB, task(f"recipe/{'0' * 64}", samples)) == (epochs, 100)


@pytest.mark.parametrize("architecture", ["mlp/1x8x8/10", f"recipe/{'0' * 64}"])
async def test_a_slow_site_meets_the_deadline_with_the_tasks_epochs(autojump_clock, architecture):
    training = TimedTraining(machine := Machine(10 * DEADLINE_S))

    assert await training.run(JOB, task(architecture)) == (5, 0)
    assert trio.current_time() < DEADLINE_S
    assert (await training.run(JOB, task(architecture)), machine.started) == ((5, 0), 3)


async def test_a_large_site_is_never_interrupted(autojump_clock):
    machine = Machine(0.9 * DEADLINE_S)

    assert (await TimedTraining(machine).run(JOB, task(samples=2_000)), machine.started) == ((5, 100), 1)
