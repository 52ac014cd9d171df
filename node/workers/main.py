"""The worker process, which a node starts as `python -m bflnode.node.workers.main SOCKET`.

It runs one job at a time. No other process of a node imports torch, and this one only once a job needs it. A thread
watches the socket, so that the worker exits with the node, even during a job, and leaves no orphan. `handlers` has the
job handlers, `jobs` the messages, and `handle` the node's side.
"""

import argparse
import logging
import os
import queue
import signal
import socket
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path

from bflnode.fl.recipes.calls import stop_processes
from bflnode.fl.support.cores import limit_cores
from bflnode.fl.support.dependencies import unmet_dependency
from bflnode.fl.support.devices import VISIBLE_VARIABLE
from bflnode.fl.torch_setup import is_out_of_memory, set_threads
from bflnode.storage.allocator import reuse_large_buffers
from bflnode.storage.errors import StorageError

from .causes import cause_in_worker
from .device_jobs import device_used, free_cached_gpu_memory, gpu_failure
from .handlers import run_job
from .jobs import (
    WORKER_MESSAGES,
    CancelJob,
    Hello,
    JobDone,
    JobRefused,
    Progress,
    RefusalReason,
    RunJob,
    StopRecipe,
    WorkerMessage,
)
from .launcher_client import LAUNCHER_VARIABLE, LauncherClient
from .learners import may_use_gpu
from .process_messages import RECEIVE_BYTES, FrameReader, ProcessMessageError
from .recipe_forks import forking_recipes

PROGRESS_INTERVAL_S = 0.2
"""Progress is for people: five times a second is smooth."""

_log = logging.getLogger(__name__)


class _JobCancelled(BaseException):
    """Unwinds a cancelled job, past the handlers of its own errors."""


class _Worker:
    """One connection to the node, and the job at hand."""

    def __init__(self, connection: socket.socket, threads: int) -> None:
        self._connection = connection
        self._threads = threads
        self._jobs: queue.SimpleQueue[RunJob] = queue.SimpleQueue()
        self._cancelled_number: int | None = None

    def serve(self) -> None:
        """Run jobs until the node closes the socket, which ends the process."""
        threading.Thread(target=self._watch, name="watch-node", daemon=True).start()
        self._send(Hello(os.getpid()))
        while True:
            run = self._jobs.get()
            if run.visible_gpu is not None:
                os.environ[VISIBLE_VARIABLE] = run.visible_gpu
            self._send(self._answer(run))

    def _watch(self) -> None:
        reader = FrameReader(WORKER_MESSAGES)
        try:
            while data := self._connection.recv(RECEIVE_BYTES):
                for message in reader.feed(data):
                    if isinstance(message, StopRecipe):
                        stop_processes(message.log)
                    elif isinstance(message, CancelJob):
                        self._cancelled_number = message.number
                    elif isinstance(message, RunJob):
                        self._jobs.put(message)
                    else:
                        raise ProcessMessageError(
                            f"the node sent {type(message).__name__}, which a worker doesn't expect"
                        )
        except ConnectionError:
            _log.info("lost the node: ending")
        except ProcessMessageError:
            _log.exception("ending")
            os._exit(1)
        os._exit(0)  # the main thread may be in the middle of a job that nobody waits for any more

    def _answer(self, run: RunJob) -> WorkerMessage:
        name = type(run.job).__name__
        _log.info("job %d: %s", run.number, name)
        started = last_sent = time.monotonic()

        def report(fraction: float, note: str) -> None:
            nonlocal last_sent
            if self._cancelled_number == run.number and threading.current_thread() is threading.main_thread():
                raise _JobCancelled
            if time.monotonic() - last_sent >= PROGRESS_INTERVAL_S:
                last_sent = time.monotonic()
                self._send(Progress(run.number, fraction, note))

        try:
            result = run_job(run.job, report, self._threads)
            answer: WorkerMessage = JobDone(run.number, result, device_used(run.job))
            if may_use_gpu(run.job):
                free_cached_gpu_memory()
        except _JobCancelled:
            _log.info("job %d is cancelled", run.number)
            answer = JobRefused(run.number, RefusalReason.CANCELLED, "the node has cancelled it")
        except Exception as error:  # noqa: BLE001  # the process' edge: a defect in one job must not end the worker
            answer = JobRefused(run.number, *_refusal(run, error), gpu_failure(run.job, error), cause_in_worker(error))
        _log.info("job %d: %.2f s", run.number, time.monotonic() - started)
        return answer

    def _send(self, message: WorkerMessage) -> None:
        try:
            self._connection.sendall(WORKER_MESSAGES.encode(message))
        except ConnectionError:
            _log.info("lost the node: ending")
            os._exit(0)


def _refusal(run: RunJob, error: Exception) -> tuple[RefusalReason, str]:
    """Log a job's error, and return its kind and explanation."""
    if isinstance(error, (OSError, ValueError)):
        _log.info("job %d refused", run.number, exc_info=error)
        return RefusalReason.BAD_INPUT, str(error)
    if isinstance(error, StorageError):
        return RefusalReason.DISK, str(error)
    needed = unmet_dependency(error)
    _log.error("job %d failed: %s", run.number, error, exc_info=None if needed else error)
    if needed:  # not BAD_INPUT, for which a validator would blame the aggregator's probe
        return RefusalReason.DEFECT, f"this job needs {needed}"
    if is_out_of_memory(error):
        return RefusalReason.OUT_OF_MEMORY, f"not enough memory for {type(run.job).__name__}: {error}"
    return RefusalReason.DEFECT, f"{type(error).__name__}: {error}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Connect to the node's socket and work until it closes.

    Returns:
        The process' exit status, where the node couldn't be reached; a worker that served never returns.
    """
    parser = argparse.ArgumentParser(
        prog="python -m bflnode.node.workers.main", description="The worker process of a node."
    )
    parser.add_argument("socket", type=Path, help="the Unix-domain socket on which the node listens")
    parser.add_argument("--threads", type=int, default=1, help="threads that torch may use (default: 1)")
    parser.add_argument(
        "--aggregation-threads", type=int, default=0, help="maximum threads for aggregation (default: 0, one per core)"
    )
    options = parser.parse_args(arguments)
    if options.threads < 1:
        parser.error(f"--threads {options.threads}: 1 or more are needed")
    if options.aggregation_threads < 0:
        parser.error(f"--aggregation-threads {options.aggregation_threads}: give 0 or more")

    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s", force=True)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the node, which then closes the socket
    set_threads(options.threads)
    limit_cores(options.aggregation_threads)
    reuse_large_buffers()
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.connect(os.fspath(options.socket))
    except OSError as error:
        _log.error("no node listens on %s: %s. A worker is started by its node.", options.socket, error)
        return 1
    launcher = os.environ.get(LAUNCHER_VARIABLE)
    with forking_recipes(LauncherClient(Path(launcher))) if launcher else nullcontext():
        _Worker(connection, options.threads).serve()
    return 0


if __name__ == "__main__":
    sys.exit(main())
