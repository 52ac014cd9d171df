"""A nursery for parts that are made before it is open."""

from collections.abc import Awaitable, Callable
from typing import TypeVarTuple

import trio

Arguments = TypeVarTuple("Arguments")


class LateNursery:
    """Starts tasks as a nursery does, once `opened` is set."""

    opened: trio.Nursery | None = None

    def start_soon(self, function: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments) -> None:
        """Have a function run beside others."""
        assert self.opened is not None, "nothing is started before the nursery is open"
        self.opened.start_soon(function, *arguments)
