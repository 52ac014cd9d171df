"""The few primitives of trio that a follower uses, on the simulator's scheduler."""

from contextlib import contextmanager
from types import SimpleNamespace, coroutine


class Task:
    """A coroutine of a simulated node. It ends with the node's process."""

    running: "Task"

    def __init__(self, node, function, *arguments):
        self.node = node
        self.timeout_s = None
        self._steps = 0
        node.later(0, lambda: self._begin(function(*arguments)))

    def _begin(self, body):
        self._body = body
        self._resume(0)

    def _resume(self, step):
        """Run until the next wait. Of an event and its time-out, the later one finds another step and does nothing."""
        if step != self._steps:
            return
        self._steps, Task.running = step + 1, self
        try:
            event = self._body.send(None)
        except StopIteration:
            return
        event.waiters.append(lambda: self.node.later(0, lambda: self._resume(step + 1)))
        if self.timeout_s is not None:
            self.node.later(int(1000 * self.timeout_s), lambda: self._resume(step + 1))


class Event:
    """As `trio.Event`."""

    def __init__(self):
        self.is_set = False
        self.waiters = []

    def set(self):
        self.is_set, waiters, self.waiters = True, self.waiters, []
        for wake in waiters:
            wake()

    @coroutine
    def wait(self):
        if not self.is_set:
            yield self


@contextmanager
def move_on_after(seconds):
    """As in trio, for a body that is one wait."""
    task = Task.running
    task.timeout_s = seconds
    yield
    task.timeout_s = None


class Nursery:
    """Unlike trio's, it does not wait for its tasks."""

    async def __aenter__(self):
        self._node = Task.running.node
        return self

    async def __aexit__(self, *error):
        return False

    def start_soon(self, function, *arguments):
        Task(self._node, function, *arguments)


def virtual_trio(scheduler):
    """A replacement for the module."""
    return SimpleNamespace(
        Event=Event, open_nursery=Nursery, move_on_after=move_on_after, current_time=lambda: scheduler.now_ms / 1000
    )
