"""How an operation waits for the network. Commands import this module at start-up, so it stays light."""

import time
from collections.abc import Callable

from bflnode.node.api.wait_types import TaskProgress, phase_text

WAIT_S = 60.0
"""The default time-out for a transaction's block; blocks come within seconds."""

POLL_S = 0.5
"""Between two requests for a task's status or result."""

LARGE_MODEL_BYTES = 64 * 2**20
"""From this size on, hashing, storing or loading a model can take seconds, and is announced."""

FIRST_LINE_S = 5.0
"""A shorter phase is not reported."""

MIN_INTERVAL_S, MAX_INTERVAL_S = 15.0, 300.0
"""Between two lines about one phase. Within these limits, the interval is a quarter of the phase's duration so far."""

Notify = Callable[[str], object]
"""Receives a line about the reason for a wait, while the wait lasts."""


def ignore(_line: str) -> None:
    """The `Notify` of a caller that shows no progress."""


class PhaseLines:
    """Reports long phases sparingly, however often it is updated. It never repeats a line within a phase."""

    def __init__(self, notify: Notify, clock: Callable[[], float] = time.monotonic) -> None:
        self._notify, self._clock = notify, clock
        self._phase: object = None
        self._began_s = self._due_s = 0.0
        self._said = ""

    def update(self, phase: object, line: Callable[[], str]) -> None:
        """Note the current phase, which is any value that identifies it, or None. `line` is called only when due."""
        now_s = self._clock()
        if phase != self._phase:
            self._phase, self._began_s, self._due_s, self._said = phase, now_s, now_s + FIRST_LINE_S, ""
        if phase is None or now_s < self._due_s:
            return
        self._due_s = now_s + min(max(MIN_INTERVAL_S, (now_s - self._began_s) / 4), MAX_INTERVAL_S)
        if (text := line()) and text != self._said:
            self._said = text
            self._notify(text)

    def follow(self, progress: TaskProgress | None, heading: str, node: str = "this node") -> None:
        """`update` with a task's progress. `heading` begins the line."""
        if progress is None:
            self.update(None, str)
        else:
            phase = progress["task"], progress["round"], progress["phase"]
            self.update(phase, lambda: f"{heading}: {phase_text(progress, node)}")
