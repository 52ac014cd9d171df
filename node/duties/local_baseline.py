"""What this node measures beside the protocol: a model trained on its own data alone, and accuracy on the global test.

Training alone is the control: what a client would have without the network. It trains for `MIN_STEPS` first, then once
per round, after the COMMIT is sent, in a trainer process of its own with low priority: a duty that waited for it
would make all others wait.
"""

import logging
from dataclasses import dataclass, replace
from math import ceil
from pathlib import Path

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, ImageShifts, Terms, manifest_id
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.node.data.datasets import recipe_input, summary
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.task_profile import task_profile
from bflnode.node.tasks.task_file import DEFAULTS
from bflnode.node.workers.job_files import remove_results
from bflnode.node.workers.trainer import Trainer
from bflnode.node.workers.worker_protocol import EvaluateJob, Noise, PersonalFiles, RecipeRun, TrainJob

from .client import training_job
from .context import Tools
from .failures import error_line, is_disk_failure
from .models import approved_recipe, fetch_task_model

_log = logging.getLogger(__name__)

MAX_WAITING = 4
"""Rounds that wait to be measured; a slow machine leaves some out."""

MIN_STEPS = 300
"""Optimiser steps of a baseline's first round. With only a round's few steps, a small site would be undertrained, and
any federation would seem to help. `benchmarks.local_baseline` compares the alternatives."""

MIN_RESNET_STEPS = 50
"""A ResNet's step costs over ten times as much, and with BatchNorm it fits a small dataset in fewer."""

LARGE_MODEL_BYTES = 2**22
"""A user's own model of more than a million weights takes a ResNet's steps."""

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
        self._send, self._receive = trio.open_memory_channel[Trained](MAX_WAITING)

    def note(self, trained: Trained) -> None:
        """A COMMIT has been sent: measure that round when there is time."""
        if not task_profile(trained.specification, trained.terms).trains_baseline:
            return
        try:
            self._send.send_nowait(trained)
        except trio.WouldBlock:
            skipped = self._receive.receive_nowait()  # the oldest, so that a task's last round gets its baseline
            self._send.send_nowait(trained)
            _log.info("learning round %d is not evaluated: the trainer is behind", skipped.slot.number)

    async def run(self) -> None:
        """Measure rounds until cancelled."""
        async for trained in self._receive:
            entry = self._tools.journal.entry(trained.slot)
            if "control" in entry.metrics:
                continue
            try:
                await self._measure(trained)
                self.problem = ""
            except Exception as error:
                if is_disk_failure(error):
                    raise
                self.problem = f"the local-only baseline of round {trained.slot.number}: {error_line(error)}"
                _log.warning("learning round %d is not evaluated: %s", trained.slot.number, error)

    async def _measure(self, trained: Trained) -> None:
        tools, slot, specification = self._tools, trained.slot, trained.specification
        if self._test_set is not None and await trio.to_thread.run_sync(_fits, self._test_set, trained):
            base = await trio.to_thread.run_sync(tools.blobs.path, trained.base)
            evaluate = EvaluateJob(specification.architecture, str(base), str(self._test_set))
            tools.journal.update(slot, global_accuracy=(await self._trainer.run(evaluate)).accuracy)
        name, home = f"control-{slot.task.hex()[:16]}", tools.open_gate().store.home
        listed = await trio.to_thread.run_sync(load_withdrawals, home)
        trained_alone = await self._trainer.run(
            await self._job(trained, tools.journal.directory / f"{name}.safetensors")
        )
        if (await trio.to_thread.run_sync(load_withdrawals, home)).people != listed.people:
            remove_results(tools.journal.directory.glob(f"{name}.*"))  # the job continued a baseline with those people
        if (reported := tools.journal.entry(slot).reported) is not None:
            reported = {**reported, "control": dict(trained_alone.post_metrics)}
        tools.journal.update(
            slot, control_accuracy=trained_alone.post_accuracy, control=trained_alone.post, reported=reported
        )

    async def _job(self, trained: Trained, model: Path) -> TrainJob:
        """The job that continues the baseline in the file `model`, or starts it from the task's initial model."""
        tools, specification = self._tools, trained.specification
        job = training_job(specification, tools, base=model, output=model, slot=trained.slot, data=trained.shard)
        if not is_of_table(trained.terms):
            shifts = ImageShifts.AUTO if trained.terms is None else trained.terms.image_shifts
            job = regularised_job(job, image_shifts=shifts.name.lower(), is_private=trained.is_private)
            job = replace(job, min_steps=0 if trained.terms is None else trained.terms.min_steps)
        elif trained.is_private:
            job = replace(job, noise=Noise(0.0, b""))
        if task_profile(specification, trained.terms).needs_code_approval:
            job = await self._with_recipe(job, trained)
        if await trio.Path(model).exists():
            return job
        await tools.exchange.fetch(specification.initial_model, max_bytes=specification.model_bytes)
        initial = await trio.to_thread.run_sync(tools.blobs.path, specification.initial_model)
        start = _first_recipe_job if task_profile(specification, trained.terms).needs_code_approval else first_job
        return await trio.to_thread.run_sync(start, job, initial)

    async def _with_recipe(self, job: TrainJob, trained: Trained) -> TrainJob:
        """The baseline has its own state and log, so that it shares no optimiser or local layer with the task."""
        tools, slot, specification = self._tools, trained.slot, trained.specification
        model = await fetch_task_model(tools, specification, trained.terms)
        binding = await trio.to_thread.run_sync(tools.open_gate().ledger.binding, slot.task.hex())
        if binding is None or not binding.dataset:
            raise DatasetError("the task has no dataset any more")
        run = await approved_recipe(tools, slot.task, model, binding.dataset)
        assert run is not None, "the task's model has a recipe"
        state, log = run.installation.state, run.installation.log.removesuffix(".log")
        installation = replace(run.installation, state=f"{state}@baseline", log=f"{log}@baseline.log")
        run = RecipeRun(installation, slot.number, RECIPE_TIMEOUT_S, specification.rounds)
        data = await trio.to_thread.run_sync(recipe_input, Path(job.shard_path))
        return replace(job, manifest=manifest_bytes(model), recipe=run, shard_path=str(data))


def regularised_job(job: TrainJob, *, image_shifts: str = "auto", is_private: bool = False) -> TrainJob:
    """A baseline's job with the local techniques of the default method, which are no gain of federation."""
    model = Path(job.output_path)
    average = model.with_suffix(".average")
    files = PersonalFiles(str(model.with_suffix(".personal")), str(average), str(average) if average.exists() else "")
    if is_private:  # the task's learning rate is meant for DP-SGD, not for Adam
        job = replace(job, learning_rate=DEFAULTS.training.learning_rate)
    return replace(job, has_prior=True, personal=files, image_shifts=image_shifts)


def first_job(job: TrainJob, initial: Path) -> TrainJob:
    """A baseline's first job, which takes at least `MIN_STEPS`. Full-batch steps on a table converge without that."""
    if job.noise is None:
        batches = ceil(sum(summary(Path(job.shard_path)).histogram) / job.batch_size)
        steps = MIN_RESNET_STEPS if job.architecture_id.startswith("resnet") else MIN_STEPS
        job = replace(job, epochs=max(job.epochs, ceil(steps / batches)))
    return replace(job, base_path=str(initial))


def _first_recipe_job(job: TrainJob, initial: Path) -> TrainJob:
    """`first_job` for a recipe: only its process knows the number of batches, and an own loop keeps its epochs."""
    steps = MIN_RESNET_STEPS if initial.stat().st_size > LARGE_MODEL_BYTES else MIN_STEPS
    return replace(job, min_steps=max(job.min_steps, steps), base_path=str(initial))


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
