"""Running batches on all cores, while the calling thread prepares the next batches and stores the results.

Each core takes whole batches. Torch would split every operator over the cores instead, and then all of them wait
whenever one is busy with decoding or with another process.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from itertools import chain, islice
from typing import TypeVar

Batch = TypeVar("Batch")
Result = TypeVar("Result")

MAX_WORKERS = 8
"""Batches that run at once, each with its own activations in memory. Further cores split the operators."""

BATCHES_PER_WORKER = 2
"""One runs and one waits, so that no worker is idle while a result is stored."""


def run_batches(
    run: Callable[[Batch], Result], batches: Iterable[Batch], store: Callable[[Batch, Result], None], max_workers: int
) -> None:
    """Run batches on as many threads as torch is set to use, and store the results in order.

    Only `run` is called on other threads. After an error or Ctrl-C no further batch starts, and those that are running
    are finished and stored.
    """
    import torch

    source, threads = iter(batches), torch.get_num_threads()
    most = min(threads, max_workers)
    first = list(islice(source, max(most, 2)))
    if len(first) < 2:  # a single prediction does not pay for starting threads
        for batch in first:
            store(batch, run(batch))
        return
    workers = min(most, len(first))
    waiting: deque[tuple[Batch, Future[Result]]] = deque()

    def store_oldest() -> None:
        result = waiting[0][1].result()
        store(waiting.popleft()[0], result)

    try:
        with _workers(workers, threads) as pool:
            for batch in chain(first, source):
                waiting.append((batch, pool.submit(run, batch)))
                if len(waiting) == BATCHES_PER_WORKER * workers:
                    store_oldest()
            while waiting:
                store_oldest()
    finally:
        for batch, job in waiting:
            if job.done() and not job.cancelled() and job.exception() is None:
                store(batch, job.result())


@contextmanager
def _workers(count: int, threads: int) -> Iterator[ThreadPoolExecutor]:
    """A pool whose workers share `threads` of torch's threads."""
    import torch

    pool = ThreadPoolExecutor(count, "encoder", torch.set_num_threads, (threads // count,))
    try:
        yield pool
    finally:
        pool.shutdown(cancel_futures=True)
        torch.set_num_threads(threads)  # a worker's setting also became the default for new threads
