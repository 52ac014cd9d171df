"""Forks a testnet's recipes from the `fl.recipes.fork_server` that its launcher keeps for their environment."""

import json
import logging
import re
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from bflnode.fl.recipes import process
from bflnode.fl.recipes.fork_server import inherited_limits
from bflnode.storage.known_process import KnownProcess

from .launcher_client import READY_DEADLINE_S, LauncherClient
from .launcher_messages import LauncherError
from .process_messages import RECEIVE_BYTES

_log = logging.getLogger(__name__)

_READ_LATE = re.compile(r"RECIPE_\w+|CUDA_VISIBLE_DEVICES")
"""Variables that importing torch does not read. Recipes that differ only in these share a server."""


class ForkedSupervisor:
    """A recipe's supervisor that is a child of the fork server. It is a `process.Supervisor`."""

    def __init__(self, reply: socket.socket) -> None:
        """Wait for the fork; raises `OSError` or `ValueError` if there is none."""
        reply.settimeout(READY_DEADLINE_S)
        self._process = KnownProcess(int(reply.recv(RECEIVE_BYTES)))
        self._reply = reply
        self._status: int | None = None

    def poll(self) -> int | None:
        """The exit status, or None while it runs."""
        return self.wait(0)

    def terminate(self) -> None:
        """Send SIGTERM, unless it has ended."""
        if self._status is None:
            self._process.signal(signal.SIGTERM)

    def wait(self, timeout: float) -> int | None:
        """The exit status, or None if it still runs after so many seconds."""
        if self._status is None and self._process.wait(timeout):
            with self._reply, self._process:
                self._status = int(self._reply.recv(RECEIVE_BYTES) or -signal.SIGKILL)
        return self._status


def fork_recipe(launcher: LauncherClient, start: process.RunnerStart) -> ForkedSupervisor | None:
    """Fork a recipe's supervisor and runner. Returns None if that fails, and a new interpreter has to do."""
    late = {name: value for name, value in start.variables.items() if _READ_LATE.fullmatch(name)}
    early = {name: value for name, value in start.variables.items() if name not in late}
    request = {"work": str(start.work), "arguments": start.arguments, "variables": late, "limits": inherited_limits()}
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ExitStack() as unless_forked:
        unless_forked.enter_context(ours)
        try:
            with theirs, launcher.recipe_server(start.python, early) as server:
                socket.send_fds(server, [json.dumps(request).encode()], [start.channel, start.log, theirs.fileno()])
            supervisor = ForkedSupervisor(ours)
        except (LauncherError, ConnectionError, ValueError) as error:
            _log.info("the recipe gets a new interpreter, because it cannot be forked: %s", error)
            return None
        unless_forked.pop_all()
    return supervisor


@contextmanager
def forking_recipes(launcher: LauncherClient) -> Iterator[None]:
    """In this block and thread, fork the recipes that allow it."""
    with process.RECIPE_FORK.set(partial(fork_recipe, launcher)):
        yield
