"""How an operation waits for the network. Commands import this module at start-up, so it stays light."""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from bflnode.node.api.errors import ElsewhereError, QuestionError, UnreachableError
from bflnode.node.api.wait_types import TaskProgress, phase_text, wait_texts
from bflnode.node.config.account_labels import account_label, with_names
from bflnode.node.support.formatting import printable
from bflnode.node.support.wait_notices import RECONNECT_S, Notify, WaitLines

if TYPE_CHECKING:
    from bflnode.node.api.methods import NodeApi
    from bflnode.node.config.home import Home

WAIT_S = 60.0
"""The default time-out for a transaction's block; blocks come within seconds."""

POLL_S = 0.5
"""Between two requests for a task's status or result."""

HALT_POLL_S = 2.0
"""Between two requests for the chain's status, while a transaction waits."""

LARGE_MODEL_BYTES = 64 * 2**20
"""From this size on, hashing, storing or loading a model can take seconds, and is announced."""

Outcome = TypeVar("Outcome")


def ignore(_line: str) -> None:
    """The `Notify` of a caller that shows no progress."""


class PhaseLines(WaitLines):
    """`WaitLines` for the phases of a task."""

    def follow(
        self, progress: TaskProgress | None, heading: str, node: str = "this node", reader: "NodeApi | None" = None
    ) -> None:
        """`update` with a task's progress. `heading` begins the line, and `reader` supplies the cause of a delay."""
        reason: Callable[[], str] = str if reader is None else partial(_delay_text, reader, progress)
        if progress is None:
            self.update("between phases", str, reason)
        else:
            phase = progress["task"], progress["round"], progress["phase"]
            self.update(phase, lambda: f"{heading}: {phase_text(progress, node)}", reason)


def _delay_text(reader: "NodeApi", progress: TaskProgress | None) -> str:
    """Why the chain has halted, or else the members that the round awaits while this node has no job; or empty."""
    with suppress(QuestionError):  # the caller's next query reports a lost connection
        status, names = reader.status(), reader.names()
        if status.get("is_halted"):
            return halt_text(status["advice"], names)
        for wait in status.get("waits", ()):
            if progress is not None and wait["task"] == progress["task"] and not progress["jobs"]:
                return printable("".join(wait_texts(wait, partial(account_label, accounts=names))[:1]))
    return ""


def halt_text(advice: str, names: Mapping[str, str]) -> str:
    """The sentence about a halted chain, from the advice in a node's status."""
    return printable(f"The chain has halted: {with_names(advice, names)}")


class HaltWatch:
    """Follows whether the chain has halted during a wait for a block. Only `update` queries the node.

    Attributes:
        text: continues a line about the wait with the cause of a halt; empty while there is none.
    """

    def __init__(self, reader: "NodeApi") -> None:
        self._reader, self._due_s = reader, time.monotonic() + HALT_POLL_S
        self.text = ""

    def update(self) -> None:
        """Ask the node, unless the last answer is recent."""
        if time.monotonic() >= self._due_s:
            self._due_s = time.monotonic() + HALT_POLL_S
            with suppress(QuestionError):  # the caller's next query reports a lost connection
                status = self._reader.status()
                self.text = f". {halt_text(status['advice'], self._reader.names())}" if status.get("is_halted") else ""


@contextmanager
def on_interrupt(advice: str) -> Iterator[None]:
    """Add advice to a `KeyboardInterrupt` as a note, which the command line and tracebacks print. The first stays."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        if not hasattr(interrupt, "__notes__"):
            interrupt.add_note(advice)
        raise


class Reconnection:
    """Lets a wait outlast restarts of a node: a home's, or without a home one that is known by its address."""

    def __init__(self, home: "Home | None", notify: Notify, pause: Callable[[float], object] | None = None) -> None:
        self._home, self._notify, self._pause = home, notify, pause or time.sleep
        self._answered_s = -math.inf

    def note_answer(self) -> None:
        """Record that the node has answered, so that the next lost connection gets the whole time limit."""
        self._answered_s = time.monotonic()

    def run(self, attempt: Callable[[], Outcome], deadline: float = math.inf, limit_s: float = RECONNECT_S) -> Outcome:
        """Repeat an attempt that loses its connection. A node that was stopped from the start is not awaited."""
        was_running, lost = self._home is not None and not self._is_stopped(), -math.inf
        while True:
            try:
                return attempt()
            except UnreachableError as error:
                was_running = was_running or self._answered_s > -math.inf
                if is_new := self._answered_s >= lost:
                    lost = time.monotonic()
                end = min(deadline, lost + limit_s)
                if not was_running or isinstance(error, ElsewhereError) or time.monotonic() >= end:
                    raise
            if is_new:
                how_long = f"for {end - lost:.0f} s" if math.isfinite(end) else "until it is back"
                self._notify(f"lost the connection to a node; retrying {how_long}")
            self._pause(POLL_S)
            while self._is_stopped() and time.monotonic() < end:  # a reader would lock the home
                self._pause(POLL_S)

    def _is_stopped(self) -> bool:
        from bflnode.storage.home_lock import running_pid

        return self._home is not None and running_pid(self._home.root) is None
