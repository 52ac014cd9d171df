"""A testnet from nothing to a report: homes, launcher, nodes, all learning rounds, checks; everything stopped again.

What belongs here: the order of these steps and their deadlines. Each step is somebody else's: `homes`,
`processes`, `report`; what is shown meanwhile is `progress`'.
"""

import json
import math
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.node.api.client import RpcClient
from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.api.named_metrics import has_baseline_metrics, stage_metrics
from bflnode.node.api.site_scores import is_scoring
from bflnode.node.config.home import HomeError
from bflnode.node.config.testnet_notes import with_notes
from bflnode.node.privacy.outputs.pending_baselines import pending_rounds
from bflnode.node.task_profile import TaskProfile, profile_of
from bflnode.node.workers.launcher_client import LauncherClient, begin_launcher
from bflnode.node.workers.launcher_messages import StartProcess
from bflnode.storage.home_lock import running_pid

from . import processes
from .folder import Testnet, TestnetOptions, require_unused
from .homes import make_testnet
from .processes import NodeStatus, TestnetError
from .recipe_failures import RecipeFailures
from .refusals import PATIENCE_S, require_enough_sites
from .task_series import publish_task

WATCH_INTERVAL_S = 0.5
"""Between two looks at all nodes: each costs every node a few milliseconds."""

STALL_DEADLINE_S = 1_200.0
"""Without a new block for this long nothing will come: a phase lasts ten minutes at most, and is extended once."""

MEASURING_DEADLINE_S = 120.0
"""The last metrics are computed after the last block; the report goes without them if it takes longer."""

REPORT_ENTRY = "bflnode.node.testnets.report:main"

INTERRUPTIONS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

ENDED = ("done", "cancelled")
"""States of a task in which nothing more happens."""


class View(Protocol):
    """What shows a run while it goes on."""

    def step(self, text: str) -> None:
        """A step begins."""

    def read(self, done: int, whole: int) -> None:
        """So much of the data is read."""

    def update(self, testnet: Testnet, statuses: Sequence[NodeStatus]) -> None:
        """What the nodes say now."""


@dataclass(slots=True)
class Timings:
    """Seconds of each step; the launcher starts while the homes are made."""

    steps: dict[str, float] = field(default_factory=dict)
    _last: float = field(default_factory=time.monotonic)

    def lap(self, name: str) -> None:
        """The step that ends now is of this name."""
        now = time.monotonic()
        self.steps[f"{name}_s"] = round(now - self._last, 3)
        self._last = now

    def to_json(self) -> dict[str, float]:
        """Seconds by step, and in all."""
        return {**self.steps, "total_s": round(sum(self.steps.values()), 3)}


def run_testnet(directory: Path, options: TestnetOptions, view: View) -> dict[str, Any]:
    """Run a testnet to the end of its tasks; its report as JSON, with timings. No process is left, whatever happens.

    Raises:
        HomeError, DatasetError, UnknownArchitecture: it can't be made like this.
        LauncherError: no process can be started.
        TestnetError: a node ended or nothing goes on.
    """
    timings = Timings()
    view.step(f"{'encoding the data, ' if options.encoder else ''}creating homes, starting the launcher")
    with launched(directory, lambda: make_testnet(directory, options, view.read), timings) as (testnet, client):
        view.step("starting nodes")
        processes.up(testnet)
        timings.lap("start")
        view.step("learning")
        _watch(testnet, view)
        timings.lap("learning")
        if _profile(testnet).has_baseline:
            _wait_for_baselines(testnet, view)
            _wait_for_measurements(testnet)
        if _profile(testnet).has_model:
            view.step("scoring the final models")
            processes.poll(lambda: all(map(_has_scored, processes.statuses(testnet))) or None, MEASURING_DEADLINE_S)
        timings.lap("measuring")
        if options.tasks > 1:
            _run_later_tasks(testnet, view)
            timings.lap("later_tasks")
        view.step("stopping nodes")
        processes.stop_nodes(testnet)
        timings.lap("stop")
        view.step("verifying the chain from genesis")
        report = _report(testnet, client)
        timings.lap("report")
    return {**report, "timings": timings.to_json()}


@contextmanager
def launched(
    directory: Path, make_homes: Callable[[], Testnet], timings: Timings | None = None
) -> Iterator[tuple[Testnet, LauncherClient]]:
    """Homes and a launcher; at the end no process of theirs is left."""
    timings = timings or Timings()
    require_unused(directory)
    try:
        starting = begin_launcher(directory / "run", is_tied=True)
    except OSError as error:
        raise HomeError(f"cannot make a testnet in {directory}: {error.strerror}: choose another folder") from error
    try:
        testnet = make_homes()
        timings.lap("homes")
        running = starting.wait()
        timings.lap("launcher")
    except BaseException:
        starting.kill()
        raise
    try:
        yield testnet, running.client
    finally:
        with _uninterrupted():
            try:
                processes.down(testnet)
            finally:
                running.end()


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """A second Ctrl-C must not stop us from stopping the nodes: that takes a minute at most."""
    numbers = INTERRUPTIONS if threading.current_thread() is threading.main_thread() else ()
    previous = {number: signal.signal(number, signal.SIG_IGN) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _profile(testnet: Testnet) -> TaskProfile:
    return profile_of(testnet.homes[0].load_genesis().tasks[0])


def _run_later_tasks(testnet: Testnet, view: View) -> None:
    for number in range(1, testnet.options.tasks):
        view.step(f"publishing the next task ({number + 1} of {testnet.options.tasks})")
        publish_task(testnet, number)
        _watch(testnet, view, number + 1)


def _watch(testnet: Testnet, view: View, tasks: int = 1) -> None:
    """Show the nodes until so many tasks have ended at all of them; one that died is started again at the end.

    Raises:
        TestnetError: nothing goes on.
    """
    height, last_block = -1, time.monotonic()
    needed = testnet.homes[0].load_genesis().tasks[0].specification.clients_min
    failures = RecipeFailures(testnet) if _profile(testnet).needs_code_approval else None
    while True:
        statuses = processes.statuses(testnet)
        view.update(testnet, statuses)
        if failures is not None:
            failures.check(statuses)
        front = max((found.status["height"] for found in statuses if found.status is not None), default=-1)
        if front > height:
            height, last_block = front, time.monotonic()
        if failures is None and time.monotonic() > last_block + PATIENCE_S:
            require_enough_sites(statuses, needed)
        running = [found for found in statuses if found.pid is not None]
        if not running or time.monotonic() > last_block + STALL_DEADLINE_S:
            what = f"no block after {height} for {STALL_DEADLINE_S:.0f} s" if running else "all nodes have ended"
            first = testnet.homes[0]
            raise TestnetError(f"{what}: see the logs, such as {first.log_file}", processes.log_tail(first))
        if all(_has_ended(found, tasks) for found in running):
            stopped = [found.name for found in statuses if found.pid is None]
            if not stopped:
                return
            view.step(f"{', '.join(stopped)} ended before the others: starting again")
            processes.up(testnet, stopped)
        time.sleep(WATCH_INTERVAL_S)


def _has_ended(found: NodeStatus, tasks: int) -> bool:
    """Whether a running node knows at least so many tasks, and none goes on."""
    if found.rpc is None or found.status is None or found.status["phase"] != "idle":
        return False
    try:
        with RpcClient(found.rpc) as client:
            known = client.tasks()
            return len(known) >= tasks and all(task["status"] in ENDED for task in known)
    except (UnreachableError, RpcError):
        return False


def _has_scored(found: NodeStatus) -> bool:
    """Whether a node has its final scores of the testnet's task, or will have none."""
    if found.rpc is None:
        return True
    try:
        with RpcClient(found.rpc) as client:
            return not is_scoring(client.model(task="0").get("site"))
    except UnreachableError:
        return False
    except RpcError:
        return True


def _wait_for_baselines(testnet: Testnet, view: View) -> None:
    """Wait without a deadline, because a large model's baseline begins only after the task."""
    shown = 0

    def have_ended() -> bool | None:
        nonlocal shown
        running = (home for home in testnet.homes if running_pid(home.root) is not None)
        if (left := max((len(pending_rounds(home)) for home in running), default=0)) not in (0, shown):
            shown = left
            view.step(f"training the local-only baselines: {left} round{'s' * (left > 1)} left")
        return not left or None

    processes.poll(have_ended, math.inf)
    view.step("evaluating the last local-only baselines")


def _wait_for_measurements(testnet: Testnet) -> None:
    """Wait until every node has measured its last round, if it measures at all."""
    task = testnet.homes[0].load_genesis().tasks[0]
    is_compared = (task.terms is not None and task.terms.schema != NO_BLOB) or profile_of(task).scores_after_round

    def has_measured(found: NodeStatus) -> bool:
        if found.status is None or (entry := found.status["accuracy"]) is None or not found.status["settled_rounds"]:
            return True
        if is_compared and (entry["comparison"] is None or entry["number"] < found.status["settled_rounds"]):
            return entry["number"] > found.status["settled_rounds"] and entry["loss"] is not None  # a void last round
        return not testnet.options.control or not stage_metrics(entry, "post") or has_baseline_metrics([entry])

    processes.poll(lambda: all(map(has_measured, processes.statuses(testnet))) or None, MEASURING_DEADLINE_S)


def _report(testnet: Testnet, client: LauncherClient) -> dict[str, Any]:
    """The report, made by a child of the launcher: importing torch here would take seconds."""
    target, log = testnet.directory / "report.json", testnet.run / "report.log"
    request = StartProcess("report", REPORT_ENTRY, (str(testnet.directory), str(target)), str(log))
    processes.run_child(client, request)
    try:
        report: dict[str, Any] = json.loads(target.read_text(encoding="utf-8"))
    except FileNotFoundError as error:
        lines = log.read_text(encoding="utf-8", errors="replace").splitlines() if log.exists() else []
        raise TestnetError(f"the report could not be created: see {log}", lines[-processes.LOG_TAIL_LINES :]) from error
    return with_notes(report, testnet.directory)
