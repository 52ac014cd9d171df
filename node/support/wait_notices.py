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

FIRST_LINE_S = 5.0
"""A shorter phase is not reported."""

RECONNECT_S = 300.0
"""How long a wait outlasts a lost connection to the node: enough for a restart."""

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


class WaitLines:
    """Reports long phases sparingly, however often it is updated. A repeated line gets the elapsed time."""

    def __init__(
        self, notify: Notify, clock: Callable[[], float] = time.monotonic, *, first_s: float | None = None
    ) -> None:
        self._notify, self._clock = notify, clock
        self._first_s = FIRST_LINE_S if first_s is None else first_s
        self._phase: object = None
        self._began_s = self._due_s = 0.0
        self._said: str | None = None

    def update(self, phase: object, line: Callable[[], str], reason: Callable[[], str] = str) -> None:
        """Note the current phase, which is any value that identifies it, or None.

        `line` is called only when due. From the second line on, `reason` adds a sentence on the cause of the delay.
        """
        now_s = self._clock()
        if phase != self._phase:
            self._phase, self._began_s, self._due_s, self._said = phase, now_s, now_s + self._first_s, None
        if phase is None or now_s < self._due_s:
            return
        self._due_s = now_s + interval_s(now_s - self._began_s)
        earlier, text = self._said, line()
        self._said = text
        if text and text == earlier:
            text = with_elapsed(text, now_s - self._began_s)
        if sentences := [one for one in (text, "" if earlier is None else reason()) if one]:
            self._notify(". ".join(sentences))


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
