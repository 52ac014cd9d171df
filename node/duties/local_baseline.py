"""What this node measures beside the protocol: a model trained on its own data alone, and accuracy on the global test.

The local-only baseline is a site's ordinary round, started from its own last model, with a longer first round. It runs
after the COMMIT is sent, in a trainer process of its own with low priority. Where the two compete for memory, it
takes turns with training instead; see `workers.pool`.
"""

import logging
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms, manifest_id
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.fl.recipes.installation import Installation
from bflnode.fl.recipes.state import baseline_state
from bflnode.node.data.datasets import recipe_input, summary
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.privacy.outputs.personal_models import keep_baseline
from bflnode.node.sync.scheduling import BACKGROUND, DOWNLOAD_TASK
from bflnode.node.task_profile import baseline_training, task_profile
from bflnode.node.tasks.task_file import DEFAULTS
from bflnode.node.workers.job_files import remove_results
from bflnode.node.workers.trainer import Trainer
from bflnode.node.workers.worker_protocol import EvaluateJob, Noise, PersonalFiles, TrainJob

from .client import training_job
from .context import Tools
from .failures import error_line, is_disk_failure
from .models import approved_recipe, fetch_task_model

_log = logging.getLogger(__name__)

MAX_WAITING = 4
"""Rounds that wait to be measured; a slow machine leaves some out."""

RECIPE_TIMEOUT_S = 6 * 3600.0
"""A baseline has no deadline and low priority, but a recipe that hangs must not block those of other tasks."""


@dataclass(frozen=True, slots=True)
class Trained:
    """A learning round that this node has trained in."""

    slot: Slot
    base: BlobId
    specification: TaskSpecification
    shard: Path | None = None
    """What it trained on; the node's first data set where that isn't said."""
    is_private: bool = False
    """Whether it trained with noise: the control, which nobody else sees, trains without."""
    terms: Terms | None = None


class Controls:
    """Trains the control model and evaluates received models, one round at a time.

    Attributes:
        problem: why the last round was not measured, for the owner only; otherwise empty.
    """

    def __init__(self, tools: Tools, trainer: Trainer, test_set: Path | None) -> None:
        self._tools = tools
        self._trainer = trainer
        self._test_set = test_set
        self.problem = ""
        self._pending: list[Hash] = []
        self._send, self._receive = trio.open_memory_channel[Trained](MAX_WAITING)

    def is_busy(self, task: Hash) -> bool:
        """Whether a round of the task is waiting or being measured."""
        return task in self._pending

    def note(self, trained: Trained) -> None:
        """A COMMIT has been sent: measure that round when there is time."""
        if not task_profile(trained.specification, trained.terms).trains_baseline:
            return
        self._pending.append(trained.slot.task)
        try:
            self._send.send_nowait(trained)
        except trio.WouldBlock:
            skipped = self._receive.receive_nowait()  # the oldest, so that a task's last round gets its baseline
            self._pending.remove(skipped.slot.task)
            self._send.send_nowait(trained)
            _log.info("learning round %d is not evaluated: the trainer is behind", skipped.slot.number)

    async def run(self) -> None:
        """Measure rounds until cancelled."""
        DOWNLOAD_TASK.set(BACKGROUND)
        async for trained in self._receive:
            try:
                if "control" not in self._tools.journal.entry(trained.slot).metrics:
                    await self._measure(trained)
                    self.problem = ""
            except Exception as error:
                if is_disk_failure(error):
                    raise
                self.problem = f"the local-only baseline of round {trained.slot.number}: {error_line(error)}"
                _log.warning("learning round %d is not evaluated: %s", trained.slot.number, error)
            finally:
                self._pending.remove(trained.slot.task)

    async def _measure(self, trained: Trained) -> None:
        tools, slot, specification = self._tools, trained.slot, trained.specification
        if self._test_set is not None and await trio.to_thread.run_sync(_fits, self._test_set, trained):
            base = await trio.to_thread.run_sync(tools.blobs.path, trained.base)
            evaluate = EvaluateJob(specification.architecture, str(base), str(self._test_set))
            tools.journal.update(slot, global_accuracy=(await self._trainer.run(evaluate)).accuracy)
        name, home = f"control-{slot.task.hex()[:16]}", tools.open_gate().store.home
        listed = await trio.to_thread.run_sync(load_withdrawals, home)
        job = await self._job(trained, tools.journal.directory / f"{name}.safetensors")
        trained_alone = await tools.trainer.run_baseline(job, self._trainer, specification.deadlines.commit_ms / 1000)
        if (await trio.to_thread.run_sync(load_withdrawals, home)).people != listed.people:
            remove_results(tools.journal.directory.glob(f"{name}.*"))  # the job continued a baseline with those people
        if not is_of_table(trained.terms):
            measured = Path(job.output_path if job.personal is None else job.personal.model_path)
            await trio.to_thread.run_sync(keep_baseline, tools.open_gate().store, slot, measured)
        if (reported := tools.journal.entry(slot).reported) is not None:
            reported = {**reported, "control": dict(trained_alone.post_metrics)}
        tools.journal.update(
            slot, control_accuracy=trained_alone.post_accuracy, control=trained_alone.post, reported=reported
        )

    async def _job(self, trained: Trained, model: Path) -> TrainJob:
        """The job that continues the baseline in the file `model`, or starts it from the task's initial model."""
        tools, specification = self._tools, trained.specification
        base, is_first = model, not await trio.Path(model).exists()
        if is_first:
            await tools.exchange.fetch(specification.initial_model, max_bytes=specification.model_bytes)
            base = await trio.to_thread.run_sync(tools.blobs.path, specification.initial_model)
        job = training_job(specification, tools, base=base, output=model, slot=trained.slot, data=trained.shard)
        job = baseline_job(job, trained.terms, is_first=is_first, is_private=trained.is_private)
        if task_profile(specification, trained.terms).needs_code_approval:
            job = await self._with_recipe(job, trained)
        return job

    async def _with_recipe(self, job: TrainJob, trained: Trained) -> TrainJob:
        tools, slot, specification = self._tools, trained.slot, trained.specification
        model = await fetch_task_model(tools, specification, trained.terms)
        binding = await trio.to_thread.run_sync(tools.open_gate().ledger.binding, slot.task.hex())
        if binding is None or not binding.dataset:
            raise DatasetError("the task has no dataset any more")
        run = await approved_recipe(tools, slot.task, model, binding.dataset)
        assert run is not None, "the task's model has a recipe"
        run = replace(run, round=slot.number, timeout_s=RECIPE_TIMEOUT_S, rounds=specification.rounds)
        if not run.installation.frozen:  # otherwise it shares the task's process, where each call builds its own module
            run = replace(run, installation=baseline_installation(run.installation))
        data = await trio.to_thread.run_sync(recipe_input, Path(job.shard_path))
        if not task_profile(specification, trained.terms).trains_module:  # an own loop has only its own techniques
            job = replace(job, training=None, personal=None)
        return replace(job, manifest=manifest_bytes(model), recipe=run, shard_path=str(data))


def baseline_installation(task: Installation) -> Installation:
    """The baseline has its own state and log, so that it shares no optimiser or local layer with the task."""
    return replace(task, state=baseline_state(task), log=f"{task.log.removesuffix('.log')}@baseline.log")


def baseline_job(job: TrainJob, terms: Terms | None, *, is_first: bool, is_private: bool = False) -> TrainJob:
    """Turn a task's plain job into a round of its baseline, whose personalised model lies beside the job's output."""
    if is_private and is_of_table(terms):  # full-batch steps on a table converge without a longer first round
        return replace(job, noise=Noise(0.0, b""))
    if is_private:  # the task's learning rate is meant for DP-SGD, not for Adam
        job = replace(job, learning_rate=DEFAULTS.training.learning_rate)
    training = baseline_training(terms, is_first=is_first)
    personal, average = (Path(job.output_path).with_suffix(suffix) for suffix in (".personal", ".average"))
    files = PersonalFiles(str(personal), str(average), str(average) if average.exists() and not is_first else "")
    return replace(job, training=training, personal=files if training.personalises else None)


def _fits(test_set: Path, trained: Trained) -> bool:
    """Whether the test set is of a task's data: a network may have tasks about several things."""
    if task_profile(trained.specification, trained.terms).needs_code_approval:
        return False  # a recipe is approved for its datasets only
    try:
        is_named = manifest_id(trained.terms) == NO_BLOB
        return not summary(test_set).misfit(trained.specification, trained.terms, is_named=is_named)
    except DatasetError as error:
        _log.warning("the global test set cannot be used: %s", error)
        return False
