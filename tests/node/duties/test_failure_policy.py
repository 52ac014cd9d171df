"""How each of a site's own jobs reacts to each fault. No name of a file or column has a part in that."""

import errno
import os
import shlex
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.runner.channel import Fault
from bflnode.node.config.home import Home, HomeError
from bflnode.node.duties import failures
from bflnode.node.duties.errors import DatasetUnusableError
from bflnode.node.duties.final_scoring import FinalScorer
from bflnode.node.duties.local_baseline import BaselineTrainer
from bflnode.node.duties.personalisation import Personaliser
from bflnode.node.duties.scoring import Scorer
from bflnode.node.models.pending_baselines import PendingRound
from bflnode.node.workers import main
from bflnode.node.workers.handle import WorkerError, WorkerHandle
from bflnode.node.workers.jobs import WORKER_MESSAGES, CompareJob, PersonalJob, RunJob, SiteScoreJob
from bflnode.storage.errors import MissingError, QuotaError, StorageError, from_os_error
from tests.node.command_line import run
from tests.node.duties.test_final_scoring import LINEAR_TASK, write_table
from tests.node.duties.test_personalisation import until_ended
from tests.node.networks import eventually
from tests.node.nodes import going, opened

FULL = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def recipe(fault, log="task.log", output=""):
    return RecipeError(f"the recipe {fault.value} in train: see {log}", output, fault)


def caused(error, cause):
    error.__cause__ = cause
    return error


def damaged(name):
    Path(name).write_bytes(b"PK\x03\x04 and no more")
    with pytest.raises(DatasetError) as failure:
        load_shard(Path(name))
    return failure.value


# The number of tries and the result, for scoring, final scoring, the baseline and personalisation.
LOST_PROCESS = "3 failed", "3 failed", "3 postponed", "3 postponed"
RESOURCES = "1 failed", "1 failed", "1 postponed", "3 postponed"
REFUSED = "1 failed", "1 failed", "1 failed", "3 postponed"


def faults_in_the_worker():
    return {
        "killed recipe": (recipe(Fault.KILLED), LOST_PROCESS),
        "crashed recipe": (recipe(Fault.EXITED), LOST_PROCESS),
        "no memory": (MemoryError(), RESOURCES),
        "no memory for a recipe": (recipe(Fault.MEMORY), RESOURCES),
        "no GPU for a recipe": (recipe(Fault.DEVICE), RESOURCES),
        "no package for a recipe": (recipe(Fault.IMPORT), RESOURCES),
        "no package": (ModuleNotFoundError(name="torch"), RESOURCES),
        "no space for the result": (from_os_error(Path("model"), "writing", FULL), RESOURCES),
        "no space for a temporary file": (FULL, RESOURCES),
        "no space for a recipe": (caused(RecipeError(f"cannot run the recipe: {FULL}"), FULL), RESOURCES),
        "recipe's exception": (recipe(Fault.EXCEPTION), REFUSED),
        "recipe's exception, in a folder 'crashed'": (recipe(Fault.EXCEPTION, "crashed/task.log"), REFUSED),
        "recipe's time limit": (recipe(Fault.TIMEOUT), REFUSED),
        "diverged recipe": (recipe(Fault.NOT_FINITE), REFUSED),
        "damaged cars.npz": (damaged("cars.npz"), REFUSED),
        "damaged crashed-cars.npz": (damaged("crashed-cars.npz"), REFUSED),
        "column 'ran out of memory'": (DatasetError("no column 'ran out of memory'"), REFUSED),
        "file named as an error": (FileNotFoundError(errno.ENOENT, "No such file", FULL.strerror), REFUSED),
        "bug in the worker": (KeyError("crashed"), REFUSED),
    }


def faults_in_the_node():
    place = Path("blobs"), "cause", "remedy"
    return {
        "killed worker": (WorkerError("killed"), LOST_PROCESS),
        "unfit dataset": (DatasetError("unfit"), ("1 failed", "1 no scores", "1 failed", "1 polled")),
        "no approval": (DatasetUnusableError("no"), ("1 failed", "1 no scores", "1 postponed", "1 polled")),
        "damaged home": (HomeError("damaged"), ("1 failed", "1 failed", "1 postponed", "1 polled")),
        "storage quota": (QuotaError(*place), ("1 failed", "1 failed", "1 postponed", "1 postponed")),
        "pruned model": (MissingError(*place), ("1 failed", "1 failed", "1 failed", "1 postponed")),
        "bug in the node": (KeyError("crashed"), ("1 failed", "1 failed", "1 failed", "1 postponed")),
        "failed disk": (StorageError(*place), ("1 stopped",) * 4),
    }


class FailingTrainer(WorkerHandle):
    """Every job meets one error. An error in the worker takes the real way, through its response."""

    def __init__(self, error, is_in_worker):
        super().__init__(None, Path(), Path(), None)
        self.error, self.is_in_worker, self.tries = error, is_in_worker, 0

    def fail(self, *_):
        self.tries += 1
        raise self.error

    async def _run_once(self, job, *_):
        if not self.is_in_worker:
            self.fail()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(main, "run_job", self.fail)
            return WORKER_MESSAGES.decode(WORKER_MESSAGES.encode(main._Worker(None, 1)._answer(RunJob(0, job)))[4:])


async def score(node, tools, _task):
    scorer = Scorer(node.chain, tools, tools.workers)
    await eventually_true(scorer.catch_up)
    return "failed" if scorer.problem else "no problem"


async def score_finally(node, tools, _task):
    scorer = FinalScorer(node.chain, tools, tools.workers, None)
    await eventually_true(scorer.catch_up)
    return "failed" if scorer.problem else "no scores"


async def train_baseline(node, tools, task):
    controls = BaselineTrainer(tools, tools.workers, None)
    view = tools.context().task(task.hex())
    is_over = await controls._try_round(view, PendingRound(Slot(task, 1, 0), view.specification.initial_model))
    assert controls.problem
    return "failed" if is_over else "postponed"


async def personalise(_node, tools, task):
    personaliser = Personaliser(tools)
    await personaliser.finish(task)
    assert "is postponed" in personaliser.problem
    return "postponed" if personaliser._retries._pauses_s else "polled"


async def no_pause(_seconds):
    await trio.lowlevel.checkpoint()


async def eventually_true(call):
    assert any([await call() for _ in range(5)])


async def reaction(job, node, error, is_in_worker):
    trainer = FailingTrainer(error, is_in_worker)
    try:
        result = await job(
            node,
            replace(node.duty_runner.personaliser._tools, workers=trainer, device="cpu"),
            all_tasks(node.chain.tree)[0].id,
        )
    except StorageError:
        result = "stopped"
    return f"{trainer.tries} {result}"


async def end_with_all_four_jobs_undone(node, patch):
    execute = WorkerHandle._execute

    async def lose_own_jobs(trainer, job, on_progress):
        is_baseline = Path(getattr(job, "output_path", "")).name.startswith("control-")
        if is_baseline or isinstance(job, (CompareJob, SiteScoreJob, PersonalJob)):
            raise HomeError("not now")
        return await execute(trainer, job, on_progress)

    patch.setattr(WorkerHandle, "_execute", lose_own_jobs)
    patch.setattr(failures, "FIRST_RETRY_S", 1000)
    async with going([node]):
        await until_ended(node)
        await eventually(lambda: node.duty_runner.personaliser.problem and node.duty_runner._baselines.problem)


@pytest.mark.slow
async def test_each_fault_has_its_reaction_in_each_job(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_table(tmp_path / "rows.csv", 200, seed=1)
    options = shlex.split(f"--data rows.csv --outcome outcome --unit patient -v 1 --rounds 1 {LINEAR_TASK}")
    assert run("testnet", "init", *options, "-o", "net").exit_code == 0
    found, expected = {}, {}
    async with opened([Home(tmp_path / "net" / "node0")]) as [node]:
        with monkeypatch.context() as patch:
            await end_with_all_four_jobs_undone(node, patch)
        with monkeypatch.context() as patch:
            patch.setattr(trio, "sleep", no_pause)
            for is_in_worker, faults in ((True, faults_in_the_worker()), (False, faults_in_the_node())):
                for name, (error, expected[name]) in faults.items():
                    jobs = score, score_finally, train_baseline, personalise
                    found[name] = tuple([await reaction(job, node, error, is_in_worker) for job in jobs])
    assert [f"{name}: {found[name]}" for name in found if found[name] != expected[name]] == []
