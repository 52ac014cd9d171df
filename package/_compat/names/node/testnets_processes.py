"""Retired names of `bflnode.node.testnets.processes`."""

import contextlib
from collections.abc import Mapping

from bflnode.node.testnets.processes import _end
from bflnode.storage.known_process import KnownProcess


def end_processes(running: Mapping[str, int], deadline_s: float) -> tuple[str, ...]:
    """SIGTERM to all, then SIGKILL to those that are alive at the deadline; their names.

    Args:
        running: process ids by name; of this process' own children, since any other's may have been used again.
        deadline_s: how long they have to end.
    """
    with contextlib.ExitStack() as stack:
        processes = {}
        for name, pid in running.items():
            with contextlib.suppress(ProcessLookupError):
                processes[name] = stack.enter_context(KnownProcess(pid))
        return _end(processes, deadline_s)
