"""Runs a node's jobs in as few worker processes as possible, without making a short job wait for a long one.

Each lane has its own limit, so neither training nor a requester's recipe can occupy the workers that validation needs.
The processes themselves are shared: a node that does one thing at a time has one.
A recipe's jobs prefer the worker in which it has trained, and a task's frozen weights stay in one recipe process.
"""

import math
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path

import trio

from .gpus import Gpus
from .handle import JobRunner, OnProgress, StartWorker, WorkerError, WorkerHandle, WorkerStatus, make_worker
from .jobs import (
    CoalitionsJob,
    CompareJob,
    EvaluateJob,
    Job,
    LabelJob,
    PersonalJob,
    Result,
    ScoreJob,
    SiteScoreJob,
    StatisticJob,
    TrainJob,
    WarmUpJob,
)

SHORT_JOB_S = 1.0
"""A job that began less than this long ago is waited for: starting another process takes at least as long."""

WARM_UP_S = 60.0
"""The same for the import of torch, which another process would have to repeat, and for a cancelled job's end."""

IDLE_S = 300.0
"""An additional process is stopped after this long without a job, which frees its memory."""

IMPORT_S = 3.0
"""About the time in which a new recipe process imports torch."""

CANCEL_GRACE_S = IMPORT_S
"""A cancelled job gets as long to stop as it would take to replace its worker."""

RELOAD_S = 10.0
"""About the time in which a new recipe process imports its libraries and loads a pretrained model."""

MAX_TASKS = 256
"""The tasks whose frozen weights are remembered, far more than train at once."""


class Lane(Enum):
    """Jobs wait for each other only within a lane."""

    TRAINING = auto()
    STATISTICS = auto()
    VALUATION = auto()
    VALIDATION = auto()


_LANES: dict[type, Lane] = {
    TrainJob: Lane.TRAINING,
    ScoreJob: Lane.TRAINING,  # shares a recipe's process
    PersonalJob: Lane.TRAINING,
    LabelJob: Lane.TRAINING,
    SiteScoreJob: Lane.TRAINING,
    StatisticJob: Lane.STATISTICS,
    CompareJob: Lane.STATISTICS,
    EvaluateJob: Lane.STATISTICS,
    CoalitionsJob: Lane.VALUATION,
}


@dataclass(slots=True)
class _Member:
    """A trainer, its job, and the time at which it last became busy or idle."""

    worker: WorkerHandle
    job: Job | None = None
    since_s: float = -math.inf

    @property
    def has_process(self) -> bool:
        return self.worker.status().process_id is not None


@dataclass(slots=True)
class _FrozenWeights:
    """`holder` is the worker whose recipe process has a task's frozen weights."""

    holder: _Member | None = None


class WorkerPool(JobRunner):
    """A node's pool of worker processes.

    Args:
        run_directory: holds the first worker's socket and log. Those of the others are in `worker-N` below it.
        start: starts a process.
        stack: ends all processes when it closes.
        parallel_jobs: the maximum of concurrent jobs in each lane.
        gpus: the GPUs, shared with the node's other workers.

    Attributes:
        start: also starts workers outside the pool, with the node's version of the code.
        needs_warm_up: the process that had imported torch may have been stopped.
    """

    def __init__(
        self,
        run_directory: Path,
        start: StartWorker,
        stack: AsyncExitStack,
        parallel_jobs: int,
        gpus: Gpus | None = None,
    ) -> None:
        self.gpus = gpus or Gpus()
        self.needs_warm_up = False
        self._directory = run_directory
        self.start = start
        self._stack = stack
        self._members = [_Member(make_worker(run_directory, start, stack, self.gpus, CANCEL_GRACE_S))]
        self._lanes = {lane: trio.Semaphore(parallel_jobs) for lane in Lane}
        self._released = trio.Event()
        self._jobs = 0
        self._frozen: dict[bytes, _FrozenWeights] = {}

    def status(self) -> WorkerStatus:
        """The job that has run longest, and the number of jobs that have not begun."""
        busy = [member for member in self._members if member.job is not None]
        idle = next((member for member in self._members if member.has_process), self._members[0])
        shown = min(busy, key=lambda member: member.since_s, default=idle)
        return replace(shown.worker.status(), waiting=self._jobs - len(busy))

    def running_jobs(self) -> list[WorkerStatus]:
        """The status of each trainer that has a job."""
        return [status for member in self._members if (status := member.worker.status()).job]

    async def stop(self) -> None:
        """End all processes; the next job starts another."""
        for member in self._members:
            await member.worker.stop()

    async def stop_recipes(self, is_over: Callable[[bytes], bool]) -> None:
        """Tell all workers: a task's jobs may have run in several."""
        for member in self._members:
            await member.worker.stop_recipes(is_over)

    async def stop_idle_workers(self) -> None:
        """Stop unused processes other than the first, until cancelled."""
        while True:
            await trio.sleep(IDLE_S / 10)
            for member in [member for member in self._members if member.has_process][1:]:
                if member.job is None and trio.current_time() >= member.since_s + IDLE_S:
                    await member.worker.stop()

    async def stop_if_idle(self, idle_s: float) -> None:
        """End every process that has had no job for this long, including the first."""
        self.needs_warm_up = True
        for member in self._members:
            await member.worker.stop_if_idle(idle_s)

    def _preferred_member(self, job: Job) -> _Member | None:
        """The worker that needs no new recipe process for a job on the site's data."""
        if _LANES.get(type(job)) is not Lane.TRAINING or not _needs_runner(job):
            return None
        task = _task_of(job)
        trained = (one for one in self._members if (last := one.worker.last_training) and _task_of(last) == task)
        return min(trained, key=lambda member: member.job is not None, default=None)

    def _weights_of(self, job: Job) -> _FrozenWeights:
        task = _task_of(job)
        weights = self._frozen[task] = self._frozen.pop(task, _FrozenWeights())  # the least recently used come first
        if len(self._frozen) > MAX_TASKS:
            del self._frozen[next(iter(self._frozen))]
        return weights

    async def _execute(self, job: Job, on_progress: OnProgress | None) -> Result:
        lane = _LANES.get(type(job), Lane.VALIDATION)
        weights = self._weights_of(job) if _has_frozen_weights(job) else None
        self._jobs += 1
        try:
            async with self._lanes[lane]:
                holder, wait_s = (weights.holder, RELOAD_S) if weights else (self._preferred_member(job), IMPORT_S)
                member = await self._idle_holder(holder, wait_s) or await self._idle_member()
                member.job, member.since_s = job, trio.current_time()
                if isinstance(job, TrainJob) and not _needs_runner(job):
                    self.needs_warm_up = False  # it imports torch itself
                try:
                    if weights is None:
                        return await member.worker.run(job, on_progress)
                    return await self._run_as_holder(member, weights, job, on_progress)
                except trio.Cancelled:
                    self.needs_warm_up |= not member.has_process
                    raise
                finally:
                    member.job, member.since_s = None, trio.current_time()
                    self._released.set()
                    self._released = trio.Event()
        finally:
            self._jobs -= 1

    async def _idle_holder(self, holder: _Member | None, wait_s: float) -> _Member | None:
        """The worker with a recipe's process. Starting another takes longer than most jobs without training."""
        if holder is None:
            return None
        with trio.move_on_after(wait_s):
            while holder.job is not None and not isinstance(holder.job, TrainJob | CoalitionsJob):
                await self._released.wait()
        return holder if holder.job is None and holder.has_process else None

    async def _run_as_holder(
        self, member: _Member, weights: _FrozenWeights, job: Job, on_progress: OnProgress | None
    ) -> Result:
        """Run a job with frozen weights, and end any other process that has them as soon as it is idle."""
        previous, weights.holder = weights.holder, member
        if previous is not None and previous is not member:
            await previous.worker.stop_recipes(lambda task: task == _task_of(job))
        result = await member.worker.run(job, on_progress)
        if weights.holder is not member:
            await member.worker.stop_recipes(lambda task: task == _task_of(job))
        return result

    async def _idle_member(self) -> _Member:
        """A running process if one is idle or may be so in a moment; otherwise a trainer that starts a new one."""
        asked_s = trio.current_time()
        while True:
            idle = [member for member in self._members if member.job is None]
            if running := next((member for member in idle if member.has_process), None):
                return running
            busy = [member for member in self._members if member.job is not None]
            is_ready_soon = any(isinstance(one.job, WarmUpJob) or one.worker.is_cancelling for one in busy)
            began_s = min(asked_s, max((member.since_s for member in busy), default=-math.inf))
            until_s = began_s + (WARM_UP_S if is_ready_soon else SHORT_JOB_S)
            if trio.current_time() >= until_s:
                return idle[0] if idle else self._add_member()
            with trio.move_on_at(until_s):
                await self._released.wait()
                if is_ready_soon:
                    asked_s = trio.current_time()

    def _add_member(self) -> _Member:
        directory = self._directory / f"worker-{len(self._members)}"
        try:
            self._members.append(_Member(make_worker(directory, self.start, self._stack, self.gpus, CANCEL_GRACE_S)))
        except OSError as error:
            raise WorkerError(f"cannot start another worker process in {directory}: {error}") from error
        return self._members[-1]


def _needs_runner(job: Job) -> bool:
    """Whether a job runs in a recipe's process, and not in the worker's own."""
    return getattr(job, "recipe", None) is not None


def _task_of(job: Job) -> bytes:
    """Empty if the job does not name its task."""
    return getattr(getattr(job, "recipe", None) or job, "task", b"")


def _has_frozen_weights(job: Job) -> bool:
    installation = getattr(getattr(job, "recipe", None), "installation", None)
    return _LANES.get(type(job)) is Lane.TRAINING and installation is not None and bool(installation.frozen)
