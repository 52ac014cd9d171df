"""Trains the local-only baseline and measures accuracy on the global test set. Neither is part of the protocol.

The baseline repeats a site's ordinary round from its own last model, with a longer first round. It runs in a separate
worker process, when `baseline_schedule` allows. A restart drops no round. Neither does a failure that the owner can
repair, which postpones the baseline.

data/rounds/control-TASK.ROUND.ATTEMPT.*   the model and the moving average after a round, until the next has finished
"""

import logging
import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.fl.recipes.installation import Installation
from bflnode.fl.recipes.state import baseline_state
from bflnode.fl.support.devices import cpu_fallback
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.api.site_model_types import LOCAL_ONLY
from bflnode.node.config.home import HomeError
from bflnode.node.ingest.datasets import recipe_input, summary
from bflnode.node.models.pending_baselines import PendingRound, add_pending, pending_rounds, remove_pending
from bflnode.node.models.personal_models import keep_baseline
from bflnode.node.models.postponement import postpone, resume
from bflnode.node.models.step_counts import record_steps
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.used_data import is_awaited, require_present
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.sync.scheduling import BACKGROUND, DOWNLOAD_TASK
from bflnode.node.task_model import plain_manifest_id
from bflnode.node.task_profile import baseline_training, task_profile
from bflnode.node.tasks.task_file import DEFAULTS
from bflnode.node.workers.handle import JOB_TASK, WorkerHandle, WorkerStatus
from bflnode.node.workers.job_files import remove_results
from bflnode.node.workers.jobs import EvaluateJob, Noise, PersonalFiles, TrainJob, TrainResult
from bflnode.node.workers.start import set_idle_priority
from bflnode.storage.durable import is_present, matching_paths
from bflnode.storage.errors import MissingError

from .added_epochs import with_loop_epochs
from .baseline_schedule import BaselineSchedule
from .client import training_job
from .context import DutyContext
from .failure_policy import Action, SiteJob, choose_action, with_retries
from .failures import Retries, error_line, is_disk_failure
from .task_models import approved_recipe, fetch_task_model

_log = logging.getLogger(__name__)

WATCH_S = 0.25
"""Between two looks at the schedule while a baseline is unfinished. A trainer takes longer to fill its memory."""

LINGER_S = 30.0
"""A deferred baseline's process is kept this long after its last round, for the final scores."""

FETCH_S = 600.0
"""How long peers are asked for the initial model, which a site that joined late does not have."""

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


class BaselineTrainer:
    """Trains the local-only baselines and evaluates received models, one round at a time.

    Attributes:
        schedule: the unfinished baselines, and when each may train.
    """

    def __init__(
        self,
        tools: DutyContext,
        worker: WorkerHandle,
        test_set: Path | None,
        has_one_gpu: Callable[[], bool] = lambda: False,
    ) -> None:
        self._tools = tools
        self._worker = worker
        self._test_set = test_set
        self._store = tools.gate.store
        self.schedule = BaselineSchedule(tools, has_one_gpu)
        self._problem = ""
        self._retries = Retries()
        self._postponed: dict[Hash, TaskView] = {}
        self._noted = trio.Event()
        self._shards: dict[Hash, Path | None] = {}
        """By task, the data of its last noted round. It counts only if the ledger binds no dataset to the task."""
        self._current: tuple[Hash, trio.CancelScope] | None = None
        self._holds_large_model = False
        self._with_files = {path.name.partition(".")[0] for path in tools.journal.directory.glob("control-*")}
        for task, rounds in Counter(one.slot.task for one in pending_rounds(self._store.home)).items():
            self.schedule.set_rounds_left(task, rounds)

    @property
    def problem(self) -> str:
        """Why baselines are postponed, or the last round was not measured, for the owner only; otherwise empty."""
        return "; ".join(filter(None, (*self._retries.problems, self._problem)))

    def is_busy(self, task: Hash) -> bool:
        """Whether a round of the task is waiting or being measured."""
        return task in self.schedule

    def running_job(self) -> WorkerStatus | None:
        """The job that trains a baseline now. The final scores use the same trainer."""
        status = self._worker.status()
        return status if status.job == TrainJob.__name__ and status.task else None

    def note(self, trained: Trained) -> None:
        """A COMMIT has been sent: measure that round when there is time."""
        if not task_profile(trained.specification, trained.terms).trains_baseline:
            return
        add_pending(self._store.home, PendingRound(trained.slot, trained.base))
        self._shards[trained.slot.task] = trained.shard
        self._schedule(TaskView(trained.slot.task, trained.specification, trained.terms))

    def _schedule(self, task: TaskView) -> None:
        if self._postponed.pop(task.id, None):
            resume(self._store.home, task.id, LOCAL_ONLY)
        self.schedule.set_rounds_left(task.id, len(pending_rounds(self._store.home, task.key)), task)
        self._noted.set()
        self._noted = trio.Event()

    def discard_working_files(self, task: Hash) -> None:
        """Delete the files from which an ended task's baseline would continue, unless it has rounds left."""
        if not self.is_busy(task) and task not in self._postponed and _prefix(task) in self._with_files:
            self._with_files.remove(_prefix(task))
            remove_results(self._tools.journal.directory.glob(f"{_prefix(task)}.*.*.*"))

    async def run(self) -> None:
        """Measure rounds until cancelled."""
        DOWNLOAD_TASK.set(BACKGROUND)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._give_way)
            while True:
                for key in list(filter(self._retries.is_due, self._postponed)):
                    self._schedule(self._postponed[key])
                if self.schedule and (task := self.schedule.next_task()):
                    await self._next_round(task)
                else:
                    self._drop_unwanted()
                    await self._pause(is_idle=not (self.schedule or self._postponed))

    def _drop_unwanted(self) -> None:
        for task in self.schedule.unwanted():
            remove_pending(self._store.home, *pending_rounds(self._store.home, task.hex()))
            self.schedule.set_rounds_left(task, 0)
            self._shards.pop(task, None)
            self._retries.clear(task)
            _log.info("task %s was cancelled, and nobody has asked for its baseline: it is dropped", task.hex()[:12])

    async def _pause(self, *, is_idle: bool) -> None:
        with trio.move_on_after(math.inf if is_idle else WATCH_S):
            await self._noted.wait()

    async def _give_way(self) -> None:
        """Keep the process's priority as the schedule says, and free a deferred baseline's memory for training."""
        used_s, process = trio.current_time(), None
        try:
            while True:
                is_yielding = False
                if self._current is not None:
                    (task, scope), used_s = self._current, trio.current_time()
                    if self.schedule.may_train(task):
                        is_yielding = self.schedule.gives_way(task)
                    else:
                        scope.cancel()  # which kills the process; the round stays pending
                elif self._should_free_memory(used_s):
                    await self._worker.stop()
                process = self._worker.status().process_id
                self._holds_large_model &= process is not None or self._current is not None
                is_set = process is None or set_idle_priority(process, is_idle=is_yielding)
                await self._pause(is_idle=is_set and not (self.schedule or self._holds_large_model))
        finally:
            if process is not None and self._current is not None:  # a killed process needs CPU time to end
                set_idle_priority(process, is_idle=False)

    def _should_free_memory(self, used_s: float) -> bool:
        if not self._holds_large_model or self._worker.status().job is not None:
            return False
        return self.schedule.is_site_training() or trio.current_time() > used_s + LINGER_S

    async def _next_round(self, task: TaskView) -> None:
        """Train a task's first pending round. It stays pending if the baseline has to give way."""
        await trio.lowlevel.checkpoint()
        home = self._store.home
        for pending in pending_rounds(home, task.key)[:1]:
            if is_large := self.schedule.is_deferred(task):
                self._holds_large_model = True
                _log.info("task %r: training round %d of the baseline", task.specification.name, pending.slot.number)
            if is_large and self.schedule.is_site_training():
                _log.warning("the baseline of task %r is due, and trains beside a task", task.specification.name)
            with trio.CancelScope() as scope:
                self._current = task.id, scope
                JOB_TASK.set(task.id)
                if await self._try_round(task, pending):
                    remove_pending(home, pending)
                    self._retries.clear(task.id)
            self._current = None
            if is_large:
                outcome = "gives way to a task, and will start again" if scope.cancelled_caught else "has ended"
                _log.info("task %r: round %d of the baseline %s", task.specification.name, pending.slot.number, outcome)
        self.schedule.set_rounds_left(task.id, len(pending_rounds(home, task.key)))
        if not self.is_busy(task.id) and task.id not in self._postponed:
            self._shards.pop(task.id, None)

    async def _try_round(self, task: TaskView, pending: PendingRound) -> bool:
        """Measure a round or report its failure. False if it is postponed, or must be repeated after a withdrawal."""
        slot, home, problem = pending.slot, self._store.home, ""
        if "control" in self._tools.journal.entry(slot).metrics:
            return True
        listed = None
        try:
            listed = (await trio.to_thread.run_sync(load_withdrawals, home)).people
            data = await trio.to_thread.run_sync(self._data, task)
            await self._measure(Trained(slot, pending.base, task.specification, data, task.is_private, task.terms))
        except Exception as error:
            if is_disk_failure(error):
                raise
            remove_results(self._round_files(slot))
            if listed is not None and await self._has_new_withdrawals(listed):
                return False
            work = f"the local-only baseline of round {slot.number}"
            awaits = isinstance(error, DatasetError) and await trio.to_thread.run_sync(self._awaits_dataset, task)
            if choose_action(SiteJob.BASELINE, error, is_dataset_awaited=awaits) is Action.POSTPONE:
                if self._retries.postpone(task.id, work, error):
                    _log.warning("%s is postponed: %s", work, error)
                postpone(home, task.id, LOCAL_ONLY)
                self._postponed[task.id] = task
                return False
            problem = f"{work}: {error_line(error)}"
            _log.warning("learning round %d is not evaluated: %s", slot.number, error)
        self._problem = problem
        return True

    def _awaits_dataset(self, task: TaskView) -> bool:
        binding = self._store.ledger.binding(task.key)
        return binding is not None and bool(binding.dataset) and is_awaited(self._store, binding.dataset)

    async def _has_new_withdrawals(self, listed: object) -> bool:
        with suppress(HomeError):  # the gate reports a damaged list
            return (await trio.to_thread.run_sync(load_withdrawals, self._store.home)).people != listed
        return False

    def _data(self, task: TaskView) -> Path | None:
        """The task's dataset as it is now, which may be long after the round; None for the node's first dataset."""
        binding = self._store.ledger.binding(task.key)
        if binding is None:
            return self._shards.get(task.id)
        if not binding.dataset:
            raise DatasetError("the task has no dataset any more")
        require_present(self._store, binding.dataset)
        if load_withdrawals(self._store.home).forbids(self._store.recipe_version(binding.dataset)):
            raise DatasetError(f"dataset {binding.dataset} has people who were withdrawn")
        return self._store.for_task(binding.dataset, task.specification, task.terms)

    async def _measure(self, trained: Trained) -> None:
        tools, slot = self._tools, trained.slot
        listed = (await trio.to_thread.run_sync(load_withdrawals, self._store.home)).people
        await self._evaluate_received(trained)
        self._with_files.add(_prefix(slot.task))
        job = await self._job(trained)
        is_deferred = self.schedule.is_deferred(TaskView(slot.task, trained.specification, trained.terms))
        is_superseded = is_deferred and len(pending_rounds(self._store.home, slot.task.hex())) > 1
        if job.personal is not None and is_deferred:  # the rounds follow at once, and only the last model is kept
            files = replace(job.personal, model_path="") if is_superseded else replace(job.personal, average_path="")
            job = replace(job, personal=files)
        trained_alone = await self._train(job)
        if await self._has_new_withdrawals(listed):
            raise DatasetError("people were withdrawn while it trained")
        if not is_of_table(trained.terms) and not is_superseded:
            measured = Path(job.output_path if job.personal is None else job.personal.model_path)
            await trio.to_thread.run_sync(keep_baseline, self._store, slot, measured)
        if not is_of_table(trained.terms):  # a table's verdict is against a model that is fitted anew
            is_new = self._previous_model(slot) is None
            record_steps(self._store.home, slot, "new-baseline" if is_new else "baseline", trained_alone.steps)
        if (reported := tools.journal.entry(slot).reported) is not None:
            reported = {**reported, "control": dict(trained_alone.post_metrics)}
        tools.journal.update(
            slot, control_accuracy=trained_alone.post_accuracy, control=trained_alone.post, reported=reported
        )
        needed = {Path(job.output_path).with_suffix(suffix) for suffix in (".safetensors", ".average")}
        remove_results(set(tools.journal.directory.glob(f"{_prefix(slot.task)}.*")) - needed)

    async def _evaluate_received(self, trained: Trained) -> None:
        if self._test_set is None or not await trio.to_thread.run_sync(_fits, self._test_set, trained):
            return
        try:
            base = await trio.to_thread.run_sync(self._tools.blobs.path, trained.base)
        except MissingError:
            _log.info("learning round %d has no global accuracy: its model was pruned", trained.slot.number)
            return
        job = EvaluateJob(trained.specification.architecture, str(base), str(self._test_set))
        self._tools.journal.update(trained.slot, global_accuracy=(await self._worker.run(job)).accuracy)

    async def _train(self, job: TrainJob) -> TrainResult:
        return await with_retries(SiteJob.BASELINE, lambda: self._worker.run(job))

    def _model_file(self, slot: Slot) -> Path:
        return self._tools.journal.directory / f"{_prefix(slot.task)}.{slot.number:06d}.{slot.attempt:03d}.safetensors"

    def _round_files(self, slot: Slot) -> list[Path]:
        return [self._model_file(slot).with_suffix(suffix) for suffix in (".safetensors", ".personal", ".average")]

    def _previous_model(self, slot: Slot) -> Path | None:
        """The baseline before a round. Up to version 0.6.0, its name had no round."""
        folder, own = self._tools.journal.directory, self._model_file(slot)
        earlier = [path for path in matching_paths(folder, f"{_prefix(slot.task)}.*.safetensors") if path < own]
        unnumbered = folder / f"{_prefix(slot.task)}.safetensors"
        return max(earlier, default=unnumbered if unnumbered.exists() else None)

    async def _job(self, trained: Trained) -> TrainJob:
        """The job that continues the baseline, or starts it from the task's initial model. It can be repeated."""
        tools, slot, specification = self._tools, trained.slot, trained.specification
        previous = self._previous_model(slot)
        base, model = previous or await self._initial_model(specification), self._model_file(slot)
        job = training_job(specification, tools, base=base, output=model, slot=slot, data=trained.shard)
        job = baseline_job(job, trained.terms, is_first=previous is None, is_private=trained.is_private)
        if (task := tools.context().task(slot.task.hex())) is not None and self.schedule.avoids_gpu(task):
            job = cpu_fallback(job)
        if task_profile(specification, trained.terms).needs_code_approval:
            job = await self._with_recipe(job if task is None else with_loop_epochs(job, task), trained)
        return job

    async def _initial_model(self, specification: TaskSpecification) -> Path:
        with trio.move_on_after(FETCH_S):
            await self._tools.exchange.fetch(specification.initial_model, max_bytes=specification.model_bytes)
        return await trio.to_thread.run_sync(self._tools.blobs.path, specification.initial_model)

    async def _with_recipe(self, job: TrainJob, trained: Trained) -> TrainJob:
        tools, slot, specification = self._tools, trained.slot, trained.specification
        model = await fetch_task_model(tools, specification, trained.terms)
        binding = await trio.to_thread.run_sync(self._store.ledger.binding, slot.task.hex())
        if binding is None or not binding.dataset:
            raise DatasetError("the task has no dataset any more")
        run = await approved_recipe(tools, slot.task, model, binding.dataset)
        assert run is not None, "the task's model has a recipe"
        run = replace(run, round=slot.number, timeout_s=RECIPE_TIMEOUT_S, rounds=specification.rounds)
        run = replace(run, installation=baseline_installation(run.installation))
        data = await trio.to_thread.run_sync(recipe_input, Path(job.shard_path))
        if not task_profile(specification, trained.terms).trains_module:  # an own loop has only its own techniques
            job = replace(job, training=SiteTraining(), personal=None)
        return replace(job, manifest=manifest_bytes(model), recipe=run, shard_path=str(data))


def _prefix(task: Hash) -> str:
    """The start of the names of a baseline's working files. A withdrawal finds them by it."""
    return f"control-{task.hex()[:16]}"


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
    previous = Path(job.base_path).with_suffix(".average")
    files = PersonalFiles(str(personal), str(average), str(previous) if is_present(previous) and not is_first else "")
    return replace(job, training=training, personal=files if training.personalises else None)


def _fits(test_set: Path, trained: Trained) -> bool:
    """Whether the test set is of a task's data: a network may have tasks about several things."""
    if task_profile(trained.specification, trained.terms).needs_code_approval:
        return False  # a recipe is approved for its datasets only
    try:
        is_named = plain_manifest_id(trained.terms) == NO_BLOB
        return not summary(test_set).misfit(trained.specification, trained.terms, is_named=is_named)
    except DatasetError as error:
        _log.warning("the common test set cannot be used: %s", error)
        return False
