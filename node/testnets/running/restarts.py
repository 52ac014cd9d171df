"""Starts a trial's nodes again when they end, so that no round waits for them."""

import time
from collections import Counter

from bflnode.node.log_reading import log_tail
from bflnode.node.support.formatting import listed
from bflnode.node.support.wait_notices import Notify
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet
from bflnode.node.testnets.processes import TestnetError
from bflnode.storage.home_lock import running_pid

MAX_RESTARTS = 3
"""Per node. One that ends more often has a lasting cause, such as too little memory."""

GRACE_S = 10.0
"""A node that has shut down in order stays stopped this long, because `testnet down` may be stopping all of them."""


class Restarts:
    """Watches the processes of a running trial."""

    def __init__(self, testnet: Testnet, notify: Notify) -> None:
        self._testnet, self._notify = testnet, notify
        self._counts = Counter[str]()
        self._due_s: dict[str, float] = {}

    def check(self) -> None:
        """Restart the nodes that have ended.

        Raises:
            TestnetError: all nodes have ended, or one keeps ending, or cannot start.
        """
        testnet, now_s = self._testnet, time.monotonic()
        stopped = [name for name in testnet.nodes if running_pid(testnet.home(name).root) is None]
        if len(stopped) == len(testnet.nodes):
            raise self._failure("all nodes have ended", stopped[0])
        self._due_s = {name: self._due_s.get(name, now_s + GRACE_S) for name in stopped}
        due = [name for name in stopped if self._was_killed(name) or now_s >= self._due_s[name]]
        self._counts.update(due)
        for name in due:
            if self._counts[name] > MAX_RESTARTS:
                raise self._failure(f"{name} has ended {self._counts[name]} times, perhaps for lack of memory", name)
            if not processes.launcher_client(testnet).is_alive():  # a new one would outlive a killed trial
                raise self._failure(f"{listed(due)} and the launcher have ended", name)
        if due:
            self._notify(f"{listed(due)} ended unexpectedly: starting again")
            processes.up(testnet, due)

    def _was_killed(self, name: str) -> bool:
        return self._testnet.home(name).address_file.exists()

    def _failure(self, what: str, name: str) -> TestnetError:
        home = self._testnet.home(name)
        return TestnetError(f"{what}: see the logs, such as {home.log_file}", log_tail(home))
