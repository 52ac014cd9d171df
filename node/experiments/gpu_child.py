"""Runs work such as encoding in a child process, because a process that has used CUDA cannot fork workers."""

import multiprocessing
import signal
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import TypeVar, cast

from bflnode.fl import torch_setup
from bflnode.fl.support.devices import make_gpu_checks_fork_safe
from bflnode.fl.support.progress import Progress

from .file import ExperimentError

Result = TypeVar("Result")


def has_unused_gpu() -> bool:
    """Whether there is a GPU that forked processes can still use."""
    make_gpu_checks_fork_safe()
    return torch_setup.has_gpu() and not torch_setup.has_used_gpu()


def in_child(work: Callable[[Progress], Result], progress: Progress) -> Result:
    """Call `work` in a forked process, and pass on its progress, result or exception."""
    context = multiprocessing.get_context("fork")
    receiving, sending = context.Pipe(duplex=False)
    child = context.Process(target=_work, args=(work, receiving, sending))
    with receiving:
        with sending:
            child.start()
        try:
            while (message := receiving.recv())[0] == "progress":
                progress(*message[1])
        except EOFError:
            raise ExperimentError(
                "the process that encodes the data ended, perhaps for lack of memory: try again with --jobs 1"
            ) from None
        finally:
            child.kill()
            child.join()
    if message[0] == "error":
        raise message[1]
    return cast(Result, message[1])


def _work(work: Callable[[Progress], object], receiving: Connection, sending: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the parent
    receiving.close()  # the next progress report then fails if the parent has died
    try:
        sending.send(("result", work(lambda done, total: sending.send(("progress", (done, total))))))
    except Exception as error:  # noqa: BLE001 - the parent raises it
        sending.send(("error", error))
