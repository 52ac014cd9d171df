"""How an operation waits for the network. Commands import this module at start-up, so it stays light."""

from collections.abc import Callable

WAIT_S = 60.0
"""The default time-out for a transaction's block; blocks come within seconds."""

POLL_S = 0.5
"""Between two requests for a task's status or result."""

Notify = Callable[[str], object]
"""Receives a line about the reason for a wait, while the wait lasts."""


def ignore(_line: str) -> None:
    """The `Notify` of a caller that shows no progress."""
