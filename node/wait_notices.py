"""Tells the user what a call is waiting for, once the wait is long."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Thread

from .formatting import duration

NOTICE_S = 10.0
"""No call stays silent for longer than this while it waits."""

MIN_INTERVAL_S, MAX_INTERVAL_S = 15.0, 300.0
"""Between two lines about one wait. Within these limits, the interval is a quarter of its duration so far."""

Notify = Callable[[str], object]
"""Receives a line about the reason for a wait, while the wait lasts."""


def print_to_stderr(line: str) -> None:
    """The `Notify` of a caller that has named none. Standard output may be JSON."""
    print(line, file=sys.stderr, flush=True)


def interval_s(elapsed_s: float) -> float:
    """The time until the next line about a wait."""
    return min(max(MIN_INTERVAL_S, elapsed_s / 4), MAX_INTERVAL_S)


def with_elapsed(text: str, elapsed_s: float) -> str:
    """A line with the duration of its wait."""
    return f"{text}; {duration(round(1000 * elapsed_s))} so far"


@contextmanager
def long_step(notify: Notify, step: str, detail: Callable[[], str] = str, *, every_s: float = 0) -> Iterator[None]:
    """Report a blocking step from a thread, once it has lasted `NOTICE_S`, then `every_s` or at growing intervals.

    `detail` continues the line with the present cause. It runs in that thread, so it must not query a node.
    """
    ended, began_s = Event(), time.monotonic()

    def report() -> None:
        pause_s = NOTICE_S
        while not ended.wait(pause_s):
            elapsed_s = time.monotonic() - began_s
            notify(with_elapsed(step + detail(), elapsed_s))
            pause_s = every_s or interval_s(elapsed_s)

    reporter = Thread(target=report, daemon=True)
    reporter.start()
    try:
        yield
    finally:
        ended.set()
        reporter.join()
