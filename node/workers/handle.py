"""Supervises a worker process from the node: starts it with the first job, queues jobs, kills and restarts it.

The process is disposable, because jobs write their files atomically. It is killed if a cancelled job does not stop in
time, a crash fails one job, and the next job gets a new process. After a GPU error it is replaced too, and the job is
retried (see `gpus`). The caller supplies the function that starts a process; see `start.worker_starter`.
"""

import logging
import math
import os
import socket
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, TypeVar, cast

import trio

from bflnode.fl.support.devices import GPU_OUT_OF_MEMORY, cpu_fallback

from .causes import Cause
from .gpus import GPU_ATTEMPTS, GPU_IDLE_S, Gpu, Gpus
from .jobs import (
    WORKER_MESSAGES,
    CancelJob,
    Hello,
    Job,
    JobDone,
    JobRefused,
    JobWith,
    LabelJob,
    PersonalJob,
    Progress,
    RecipeRun,
    RefusalReason,
    Result,
    RunJob,
    ScoreJob,
    SiteScoreJob,
    StopRecipe,
    TrainJob,
    UnsettledJob,
    WarmUpJob,
    WorkerMessage,
)
from .learners import has_external_learner, may_use_gpu
from .process_messages import MAX_SOCKET_PATH_BYTES, RECEIVE_BYTES, FrameReader, ProcessMessageError
from .sockets import takes_sockets

START_DEADLINE_S = 60
"""A worker connects before it imports torch: half a second alone, ten where many start on two cores."""

KILL_DEADLINE_S = 10
"""SIGKILL takes effect once a blocking disk operation returns."""

MAX_LOG_BYTES = 1024 * 1024
"""A log larger than this is moved aside when a worker starts; one older log is kept."""

LOG_TAIL_LINES = 12
"""Enough for the end of a traceback."""

JOB_TASK: ContextVar[bytes] = ContextVar("job_task", default=b"")
"""The id of the task in whose progress the current trio task's jobs are shown; empty for none."""

_log = logging.getLogger(__name__)


class WorkerError(Exception):
    """The worker process could not start, or died during a job. The next job starts a new one."""


class JobError(WorkerError):
    """A job that the trainer refused; the process is well.

    Attributes:
        reason: whose fault it is.
        explanation: what is wrong with which file.
        gpu_fault: the GPU error that caused it, if any.
        cause: decides whether the job is tried again.
    """

    def __init__(
        self, job: Job, reason: RefusalReason, explanation: str, gpu_fault: str = "", cause: Cause = Cause.OTHER
    ) -> None:
        super().__init__(f"{type(job).__name__} refused ({reason}): {explanation}")
        self.reason = reason
        self.explanation = explanation
        self.gpu_fault = gpu_fault
        lacks_resources = gpu_fault or reason in (RefusalReason.DISK, RefusalReason.OUT_OF_MEMORY)
        self.cause = Cause.RESOURCES if lacks_resources else cause


class WorkerProcess(Protocol):
    """A started worker process."""

    @property
    def pid(self) -> int:
        """Its process id."""

    def kill(self) -> None:
        """Send SIGKILL; does nothing when it has ended."""

    def has_ended(self) -> bool:
        """Whether it has ended; doesn't wait."""

    async def wait(self) -> str:
        """Wait until it has ended, free its resources and say how it ended, for people."""


StartWorker = Callable[[Path, Path], Awaitable[WorkerProcess]]
"""Starts a worker, given the path of the socket it shall connect to and the path of its log."""

OnProgress = Callable[[float, str], None]
"""Called with a fraction in [0, 1] and a few words."""

Answer = TypeVar("Answer", bound=Result)


@dataclass(frozen=True, slots=True)
class WorkerStatus:
    """A worker's current activity, for status pages.

    Attributes:
        job: the name of the running job; None when idle.
        fraction: the job's progress, in [0, 1].
        note: the progress in words.
        waiting: the number of queued jobs.
        process_id: the worker's process id; None if it has no process.
        device_setting: `training.device`.
        device: see `Gpus.device`.
        device_reason: see `Gpus.reason`.
        task: the job's `JOB_TASK` in hexadecimal.
    """

    job: str | None
    fraction: float
    note: str
    waiting: int
    process_id: int | None
    device_setting: str = ""
    device: str = ""
    device_reason: str = ""
    task: str = ""


@dataclass(slots=True)
class _LiveWorker:
    """A worker that said hello; `gpu_used_s` is the end of its last job on a GPU, and infinite before the first."""

    process: WorkerProcess
    stream: trio.SocketStream
    reader: FrameReader[WorkerMessage]
    log_start: int
    gpu_used_s: float = math.inf
    recipes: dict[str, bytes] = field(default_factory=dict)
    """The task of each recipe that has finished a job here, by the recipe's log."""
    last_training: TrainJob | None = None
    sending: trio.Lock = field(default_factory=trio.Lock)

    async def send(self, message: WorkerMessage) -> None:
        async with self.sending:
            await self.stream.send_all(WORKER_MESSAGES.encode(message))


class JobRunner(ABC):
    """Runs jobs outside the node's process: one trainer, or a pool of them."""

    async def run(self, job: JobWith[Answer], on_progress: OnProgress | None = None) -> Answer:
        """Run a job when its turn comes. Cancelling waits for its end, and leaves no half-written file behind.

        Raises:
            JobError: the job's input is at fault, or too large.
            WorkerError: the process couldn't be started, or crashed during the job.
        """
        return cast(Answer, await self._execute(job, on_progress))

    @abstractmethod
    def status(self) -> WorkerStatus:
        """The job in progress."""

    @abstractmethod
    async def stop(self) -> None:
        """End the worker processes; the next job starts another."""

    async def stop_recipes(self, is_over: Callable[[bytes], bool]) -> None:  # noqa: B027 - a runner without processes has none
        """End the idle recipe processes of the tasks that are over. A busy one needs another call after its job."""

    @abstractmethod
    async def _execute(self, job: Job, on_progress: OnProgress | None) -> Result: ...


class WorkerHandle(JobRunner):
    """Runs jobs in one worker process, one at a time, first in, first out.

    `cancel_grace_s` is the time in which a cancelled job may stop by itself, which saves the process.

    Attributes:
        is_cancelling: that time is running.
    """

    def __init__(
        self,
        listener: trio.SocketListener,
        socket_path: Path,
        log_path: Path,
        start: StartWorker,
        gpus: Gpus | None = None,
        *,
        cancel_grace_s: float = 0.0,
    ) -> None:
        self.is_cancelling = False
        self._cancel_grace_s = cancel_grace_s
        self._gpus = gpus or Gpus()
        self._gpus.idle_checks.append(self._free_idle_gpu)
        self._gpu: Gpu | None = None
        self._is_kept_warm = False
        self._listener = listener
        self._socket_path = socket_path
        self._log_path = log_path
        self._start = start
        self._turn = trio.StrictFIFOLock()
        self._worker: _LiveWorker | None = None
        self._next_number = 0
        self._job: Job | None = None
        self._fraction = 0.0
        self._note = ""
        self._task = b""
        self._used_s = -math.inf

    @property
    def last_training(self) -> TrainJob | None:
        """The worker's last finished training of a recipe, unless that recipe's process has been stopped."""
        if (worker := self._worker) is None or (job := worker.last_training) is None:
            return None
        return job if (run := _recipe_of(job)) and run.installation.log in worker.recipes else None

    async def stop_if_idle(self, idle_s: float) -> None:
        """End the worker if it has had no job for this long."""
        if not self._turn.locked() and trio.current_time() >= self._used_s + idle_s:
            await self.stop()

    def status(self) -> WorkerStatus:
        """What is going on right now."""
        return WorkerStatus(
            job=type(self._job).__name__ if self._job else None,
            fraction=self._fraction,
            note=self._note,
            waiting=self._turn.statistics().tasks_waiting,
            process_id=self._worker.process.pid if self._worker else None,
            device_setting=self._gpus.setting,
            device=self._gpus.device,
            device_reason=self._gpus.reason,
            task=self._task.hex() if self._job else "",
        )

    async def _execute(self, job: Job, on_progress: OnProgress | None) -> Result:
        async with self._turn:
            self._job, self._fraction, self._note = job, 0.0, "starting"
            self._task = JOB_TASK.get()
            self._is_kept_warm |= isinstance(job, WarmUpJob)
            try:
                await self._gpus.discover()
                if isinstance(job, (TrainJob, PersonalJob, LabelJob, ScoreJob, SiteScoreJob)) and may_use_gpu(job):
                    answer = await self._run_on_gpu(job, on_progress)
                else:
                    answer = await self._run_once(job, self._gpu or self._gpus.choose(None), on_progress)
            finally:
                self._job, self._fraction, self._note = None, 0.0, ""
                self._used_s = trio.current_time()
        if isinstance(answer, JobRefused):
            raise JobError(job, RefusalReason(answer.reason), answer.explanation, answer.gpu_fault, Cause(answer.cause))
        return answer.result

    async def _run_on_gpu(
        self, job: TrainJob | PersonalJob | LabelJob | ScoreJob | SiteScoreJob, on_progress: OnProgress | None
    ) -> JobDone | JobRefused:
        """Try `GPU_ATTEMPTS` processes, and then the CPU if the job's device is "auto"."""
        failed, fault = None, ""
        for _ in range(GPU_ATTEMPTS):
            gpu = self._gpus.choose(self._gpu, failed)
            if gpu.is_suspended and job.device == "auto":
                fault = fault or gpu.error
                break
            gpu.jobs += 1
            try:
                answer = await self._run_once(job, gpu, on_progress)
            finally:
                gpu.jobs -= 1
            if isinstance(answer, JobDone) or not answer.gpu_fault:
                return answer
            failed, fault = gpu, answer.gpu_fault
            _log.warning("%s failed on %s, and its process is replaced: %s", type(job).__name__, gpu.label, fault)
            if fault != GPU_OUT_OF_MEMORY and not has_external_learner(job):
                self._gpus.note_error(gpu, fault)
        if job.device != "auto":
            self._gpus.show("none", fault, is_fault=True)
            return answer
        self._gpus.show("cpu", f"{fault}; the GPU is tried again later", is_fault=True)
        return await self._run_once(cpu_fallback(job), self._gpu or gpu, on_progress)

    async def _run_once(self, job: Job, gpu: Gpu, on_progress: OnProgress | None) -> JobDone | JobRefused:
        """Run a job in a process that is assigned to the GPU, and stop a process that cannot be used again."""
        is_usable = False
        try:
            worker = await self._ready_worker(gpu)
            run = RunJob(self._next_number, job, gpu.selector)
            self._next_number += 1
            with suppress(trio.BrokenResourceError):  # `_converse` then tells how the process has ended
                await worker.send(run)
            try:
                answer = await self._converse(worker, run, on_progress)
            except trio.Cancelled:
                last_answer = await self._cancel(worker, run)
                is_usable = last_answer is not None and self._note_answer(worker, job, gpu, last_answer)
                raise
            is_usable = self._note_answer(worker, job, gpu, answer)
            return answer
        finally:
            if not is_usable:
                await self.stop()

    async def _cancel(self, worker: _LiveWorker, run: RunJob) -> JobDone | JobRefused | None:
        """Ask the worker to end a job, and return the job's answer; None if that does not come in time."""
        self.is_cancelling = True
        try:
            with (
                trio.move_on_after(self._cancel_grace_s, shield=True),
                suppress(WorkerError, trio.BrokenResourceError, trio.ClosedResourceError),
            ):
                await worker.send(CancelJob(run.number))
                return await self._converse(worker, run, None)
        finally:
            self.is_cancelling = False
        return None

    def _note_answer(self, worker: _LiveWorker, job: Job, gpu: Gpu, answer: JobDone | JobRefused) -> bool:
        """Record the recipe and the GPU that a job has used, and return whether its process can be used again."""
        if (recipe := _recipe_of(job)) is not None:
            worker.recipes[recipe.installation.log] = recipe.task
            worker.last_training = job if isinstance(job, TrainJob) else worker.last_training
        use = answer.device if isinstance(answer, JobDone) else None
        if use is not None:
            self._gpus.note_use(gpu, use, is_warm_up=isinstance(job, WarmUpJob))
        # A job that failed, or a recipe without torch, may have used the GPU without reporting it.
        is_unknown = use is None or use.is_unknown
        if may_use_gpu(job) and (bool(gpu.selector) if is_unknown else use is not None and use.device == "cuda"):
            worker.gpu_used_s = trio.current_time()
        return not (answer.gpu_fault if isinstance(answer, JobRefused) else use and use.has_gpu_failed)

    async def _free_idle_gpu(self) -> None:
        """Stop the process if it has not used its GPU for `GPU_IDLE_S`. Its successor has no CUDA context."""
        worker = self._worker
        if worker is None or self._turn.locked() or trio.current_time() < worker.gpu_used_s + GPU_IDLE_S:
            return
        _log.info("stopping worker process %d to free the GPU", worker.process.pid)
        await self.stop()
        if self._is_kept_warm:
            try:
                await self.run(WarmUpJob())
            except WorkerError as error:
                _log.warning("the worker process was not warmed up again: %s", error)

    async def stop(self) -> None:
        """End the worker, if there is one; the next job starts another."""
        worker, self._worker = self._worker, None
        self._assign(None)
        if worker is not None:
            await _end(worker)

    async def stop_recipes(self, is_over: Callable[[bytes], bool]) -> None:
        """Tell the worker, if there is one, without waiting for its job."""
        if (worker := self._worker) is None:
            return
        for log in [log for log, task in worker.recipes.items() if is_over(task)]:
            del worker.recipes[log]
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # recipes end with their worker
                await worker.send(StopRecipe(log))

    def _assign(self, gpu: Gpu | None) -> None:
        if self._gpu is not None:
            self._gpu.processes -= 1
        if gpu is not None:
            gpu.processes += 1
        self._gpu = gpu

    async def _ready_worker(self, gpu: Gpu) -> _LiveWorker:
        if gpu is not self._gpu:
            await self.stop()
        if self._worker is not None and self._worker.process.has_ended():
            how = await self._worker.process.wait()
            _log.warning("the worker process ended while idle (%s), starting another", how)
            await self.stop()
        if self._worker is None:
            self._assign(gpu)
            self._worker = await self._start_worker()
        return self._worker

    async def _start_worker(self) -> _LiveWorker:
        _rotate(self._log_path)
        log_start = self._log_path.stat().st_size if self._log_path.exists() else 0
        try:
            process = await self._start(self._socket_path, self._log_path)
        except OSError as error:
            raise WorkerError(f"the worker process couldn't be started: {error}") from error
        ended: list[str] = []
        worker: _LiveWorker | None = None
        is_started = False

        async def watch_exit() -> None:
            ended.append(await process.wait())
            nursery.cancel_scope.cancel()

        try:
            with trio.move_on_after(START_DEADLINE_S):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(watch_exit)
                    stream, reader = await self._accept(process.pid)
                    worker = _LiveWorker(process, stream, reader, log_start)
                    nursery.cancel_scope.cancel()
            is_started = worker is not None
        finally:
            if not is_started:
                process.kill()
                with trio.move_on_after(KILL_DEADLINE_S, shield=True):
                    await process.wait()
        if worker is None:
            how = ended[0] if ended else f"it didn't connect within {START_DEADLINE_S} s"
            raise WorkerError(f"the worker process didn't start ({how}).{self._log_tail(log_start)}")
        _log.info("worker process %d started", process.pid)
        return worker

    async def _accept(self, process_id: int) -> tuple[trio.SocketStream, FrameReader[WorkerMessage]]:
        """The connection of the worker with this process id: one that was killed may still have one waiting."""
        while True:
            stream = await self._listener.accept()
            reader = FrameReader(WORKER_MESSAGES)
            try:
                hello = await _receive(stream, reader)
            except (ProcessMessageError, trio.BrokenResourceError) as error:
                _log.warning("ignoring a connection to the trainer's socket: %s", error)
                hello = None
            if isinstance(hello, Hello) and hello.process_id == process_id:
                return stream, reader
            await trio.aclose_forcefully(stream)

    async def _converse(self, worker: _LiveWorker, run: RunJob, on_progress: OnProgress | None) -> JobDone | JobRefused:
        number, job = run.number, run.job
        try:
            while (message := await _receive(worker.stream, worker.reader)) is not None:
                if isinstance(message, (JobDone, JobRefused)) and message.number == number:
                    return message
                if isinstance(message, Progress) and message.number == number:
                    self._fraction, self._note = message.fraction, message.note
                    if on_progress is not None:
                        on_progress(message.fraction, message.note)
        except (ProcessMessageError, trio.BrokenResourceError) as error:
            _log.warning("lost the worker process: %s", error)
        worker.process.kill()  # it closed its socket, so it is ending or beyond use
        with trio.move_on_after(KILL_DEADLINE_S):
            how = await worker.process.wait()
            raise WorkerError(
                f"the worker process {worker.process.pid} ended during {type(job).__name__} ({how}). "
                f"The next job starts another.{self._log_tail(worker.log_start)}"
            )
        raise WorkerError(f"the worker process {worker.process.pid} hangs: it survives SIGKILL for {KILL_DEADLINE_S} s")

    def _log_tail(self, start: int) -> str:
        lines = _last_lines(self._log_path, start)
        return f" Its log {self._log_path} ends with:\n" + "\n".join(lines) if lines else f" Its log: {self._log_path}"


def _recipe_of(job: Job) -> RecipeRun | None:
    return getattr(job.matrix if isinstance(job, UnsettledJob) else job, "recipe", None)


def make_worker(
    run_directory: Path,
    start: StartWorker,
    stack: AsyncExitStack,
    gpus: Gpus | None = None,
    cancel_grace_s: float = 0.0,
) -> WorkerHandle:
    """A worker whose socket and log are in `run_directory`; its process ends when the stack closes.

    Raises:
        OSError: the directory can't be written.
    """
    socket_path = stack.enter_context(_socket_path(run_directory))
    bound = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listening = stack.enter_context(trio.socket.from_stdlib_socket(bound))
    bound.bind(os.fspath(socket_path))
    bound.listen(4)
    listener, log_path = trio.SocketListener(listening), run_directory / "trainer.log"
    worker = WorkerHandle(listener, socket_path, log_path, start, gpus, cancel_grace_s=cancel_grace_s)
    stack.push_async_callback(worker.stop)
    return worker


@contextmanager
def _socket_path(run_directory: Path) -> Iterator[Path]:
    """A path to bind a socket to, in a directory for this user alone; the socket is removed afterwards."""
    run_directory.mkdir(parents=True, exist_ok=True)
    with suppress(PermissionError):  # as on FAT
        run_directory.chmod(0o700)
    path = run_directory.resolve() / "trainer.sock"
    is_private = not path.parent.stat().st_mode & 0o077
    if is_private and len(os.fsencode(path)) <= MAX_SOCKET_PATH_BYTES and takes_sockets(path.parent):
        path.unlink(missing_ok=True)
        try:
            yield path
        finally:
            path.unlink(missing_ok=True)
    else:
        with tempfile.TemporaryDirectory(prefix="bflnode-") as short:
            yield Path(short) / "trainer.sock"


async def _receive(stream: trio.SocketStream, reader: FrameReader[WorkerMessage]) -> WorkerMessage | None:
    """The next message, or None at the stream's end."""
    for message in reader.feed(b""):
        return message
    while data := await stream.receive_some(RECEIVE_BYTES):
        for message in reader.feed(data):
            return message
    return None


async def _end(worker: _LiveWorker) -> None:
    """End a worker and wait for that, also while being cancelled: nothing of it may write files any more."""
    worker.process.kill()
    with trio.move_on_after(KILL_DEADLINE_S, shield=True):
        await trio.aclose_forcefully(worker.stream)
        await worker.process.wait()


def _rotate(log_path: Path) -> None:
    if log_path.exists() and log_path.stat().st_size > MAX_LOG_BYTES:
        log_path.replace(log_path.with_suffix(".log.1"))


def _last_lines(log_path: Path, start: int) -> list[str]:
    """The last lines a worker wrote, given the log's size when it started."""
    try:
        with log_path.open("rb") as log:
            end = log.seek(0, os.SEEK_END)
            log.seek(max(start, end - 8192))
            text = log.read().decode(errors="replace")
    except OSError as error:
        return [f"(unreadable: {error})"]
    return text.splitlines()[-LOG_TAIL_LINES:]
