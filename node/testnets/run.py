"""A testnet from nothing to a report: homes, launcher, nodes, all learning rounds, checks; everything stopped again.

What belongs here: the order of these steps and their deadlines. Each step is somebody else's: `homes`,
`processes`, `report`; `cli.testnets.progress` shows the progress.
"""

import json
import logging
import shlex
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from bflnode.node.actions.prediction.local_models import HomeWork
from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.api.pending.wait import unfinished_text, wait_for_work
from bflnode.node.api.pending.work import ALL_WORK
from bflnode.node.api.wait_types import PendingWork
from bflnode.node.chain.outdated_tasks import OUTDATED
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.testnet_notes import with_notes
from bflnode.node.log_reading import LOG_TAIL_LINES, log_tail
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.queries.reader import client_at, open_reader
from bflnode.node.support.wait_notices import long_step
from bflnode.node.task_profile import TaskProfile, profile_of
from bflnode.node.workers.launcher_client import LauncherClient, begin_launcher
from bflnode.node.workers.launcher_messages import StartProcess
from bflnode.storage.blob_links import can_link, link_equal_blobs
from bflnode.storage.errors import CorruptStore

from . import processes
from .folder import Testnet, TestnetOptions, nothing_half_made, require_unused
from .homes import make_testnet
from .processes import NodeStatus, TestnetError
from .recipe_failures import RecipeFailures
from .refusals import PATIENCE_S, require_enough_sites
from .refusing_sites import require_willing_sites
from .repair import open_stopped, repair_results
from .running.disk import require_space
from .running.restarts import Restarts
from .running.resuming import REPORT_FILE, resume_command
from .task_series import publish_task, published_tasks
from .upgrading import upgrade_chain

_log = logging.getLogger(__name__)

WATCH_INTERVAL_S = 0.5
"""Between two looks at all nodes: each costs every node a few milliseconds."""

MAX_WATCH_INTERVAL_S, WATCH_SHARE = 1.5, 0.05
"""A long run is polled less often: the interval grows to this share of the elapsed time, up to this limit."""

STALL_DEADLINE_S = 1_200.0
"""Without a new block for this long nothing will come: a phase lasts ten minutes at most, and is extended once."""

REPORT_ENTRY = "bflnode.node.testnets.report:main"

_LOADING = "loading the nodes' code and libraries"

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
        HomeError, DatasetError, UnknownArchitecture: it can't be made like this, or would not fit the disk.
        LauncherError: no process can be started.
        TestnetError: a node ended or nothing goes on.
    """

    def make_homes() -> Testnet:
        with nothing_half_made(directory), long_step(view.step, "preparing the data and the homes"):
            testnet = make_testnet(directory, options, view.read)
            view.step(require_space(testnet, "give --keep a folder on another disk, or lower --rounds"))
        view.step(_LOADING)
        return testnet

    timings = Timings()
    view.step(f"{'encoding the data, ' if options.encoder else ''}creating homes, starting the launcher")
    with launched(directory, make_homes, timings, defers_torch=True) as (testnet, client):
        return _run_to_report(testnet, client, view, timings)


def resume_testnet(testnet: Testnet, view: View) -> dict[str, Any]:
    """Continue a stopped testnet to its report, with the result and the errors of `run_testnet`."""
    folder, timings = shlex.quote(str(testnet.directory)), Timings()
    if testnet.options.is_live:
        raise HomeError(f"this testnet is made to keep running: start it with `bflnode testnet up {folder}`")
    if processes.launcher_client(testnet).is_alive() or processes.is_up(testnet):
        raise HomeError(f"this testnet is running: let it finish, or first run `bflnode testnet down {folder}`")
    _repair(testnet, view)
    _require_trainable(testnet)
    require_willing_sites(testnet)
    _link_blobs(testnet)
    settled = _settled_rounds(processes.statuses(testnet))
    view.step(f"resuming after {settled} of {testnet.options.rounds * testnet.options.tasks} rounds")
    view.step(require_space(testnet, "and run this command again", settled))
    view.step(_LOADING)
    with _with_launcher(testnet.directory, lambda: testnet, timings, defers_torch=True) as (_, client):
        return _run_to_report(testnet, client, view, timings)


def _require_trainable(testnet: Testnet) -> None:
    """Refuse to watch an outdated task run into its deadlines."""
    with open_reader(testnet.homes[0]) as reader:
        tasks = (reader.task(reference=line["id"]) for line in reader.tasks() if line.get("is_outdated"))
        outdated = [task["number"] for task in tasks if task["status_reason"]]  # a last round past COMMIT completes
    if outdated:
        folder = shlex.quote(str(testnet.directory))
        raise HomeError(
            f"task {outdated[0]} cannot be resumed, because {OUTDATED}. Its finished rounds and models stay: see "
            f"`bflnode rounds --home {folder}`. Repeat `bflnode testnet run` with a new folder"
        )


def _repair(testnet: Testnet, view: View) -> None:
    """Nodes would wait for ever for a base model that all of them have lost."""
    with ExitStack() as stack:
        nodes = []
        for home in (home for home in testnet.homes if home.chain.exists()):
            with suppress(CorruptStore):  # its node replaces that from its peers
                nodes.append(open_stopped(home, stack))
        for remark in repair_results(nodes).remarks if nodes else ():
            view.step(remark)


def _run_to_report(testnet: Testnet, client: LauncherClient, view: View, timings: Timings) -> dict[str, Any]:
    view.step("starting nodes")
    if testnet.options.control and is_of_table(testnet.homes[0].load_genesis().tasks[0].terms):
        client.preload_boosting()
    processes.up(testnet)
    timings.lap("start")
    view.step("learning")
    restarts = Restarts(testnet, view.step)
    _watch(testnet, view, restarts)
    timings.lap("learning")
    if _profile(testnet).has_model:
        _wait_for_scores(testnet, view, restarts)
    timings.lap("measuring")
    if testnet.options.tasks > 1:
        upgrade_chain(testnet, view.step)
        _run_later_tasks(testnet, view, restarts)
        timings.lap("later_tasks")
    view.step("stopping nodes")
    processes.stop_nodes(testnet)
    _link_blobs(testnet)
    timings.lap("stop")
    view.step(verifying := "verifying the chain from genesis")
    with long_step(view.step, verifying):
        report = _report(testnet, client)
    timings.lap("report")
    return {**report, "timings": timings.to_json()}


@contextmanager
def launched(
    directory: Path, make_homes: Callable[[], Testnet], timings: Timings | None = None, *, defers_torch: bool = False
) -> Iterator[tuple[Testnet, LauncherClient]]:
    """Homes and a launcher; at the end no process of theirs is left.

    With `defers_torch`, the launcher imports torch only if the task of the genesis needs it.
    """
    require_unused(directory)
    with _with_launcher(directory, make_homes, timings or Timings(), defers_torch=defers_torch) as started:
        yield started


@contextmanager
def _with_launcher(
    directory: Path, make_homes: Callable[[], Testnet], timings: Timings, *, defers_torch: bool
) -> Iterator[tuple[Testnet, LauncherClient]]:
    try:
        starting = begin_launcher(directory / "run", is_tied=True, defers_torch=defers_torch)
    except OSError as error:
        raise HomeError(f"cannot make a testnet in {directory}: {error.strerror}: choose another folder") from error
    try:
        testnet = make_homes()
        timings.lap("homes")
        running = starting.wait()
        if defers_torch and ((profile := _profile(testnet)).needs_torch or profile.torch_validation):
            running.client.preload_torch()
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


def _wait_for_scores(testnet: Testnet, view: View, restarts: Restarts) -> None:
    def supervised(work: HomeWork, task: str, start_baseline: bool) -> PendingWork:
        restarts.check()
        return work(task, start_baseline)

    sources = {name: partial(supervised, HomeWork(testnet.home(name), was_running=True)) for name in testnet.nodes}
    for name, item in wait_for_work(sources, "0", ALL_WORK, view.step, baseline_switch="add --no-control").items():
        _log.warning("%s; `%s` tries again", unfinished_text(name, item), resume_command(testnet.directory))


def _run_later_tasks(testnet: Testnet, view: View, restarts: Restarts) -> None:
    for number in range(published_tasks(testnet), testnet.options.tasks):
        view.step(f"publishing the next task ({number + 1} of {testnet.options.tasks})")
        _watch(testnet, view, restarts, publish_task(testnet, number))


def _watch(testnet: Testnet, view: View, restarts: Restarts, tasks: int = 1) -> None:
    """Show the nodes until so many tasks have ended at all of them.

    Raises:
        TestnetError: nothing goes on, or nodes keep ending.
    """
    started_s = time.monotonic()
    height, last_block, linked_rounds = -1, started_s, 0
    has_links, linked_s = can_link(testnet.directory), 0.0
    needed = testnet.homes[0].load_genesis().tasks[0].specification.clients_min
    failures = RecipeFailures(testnet) if _profile(testnet).needs_code_approval else None
    while True:
        restarts.check()
        statuses = processes.statuses(testnet)
        view.update(testnet, statuses)
        if has_links and (settled := _settled_rounds(statuses)) > linked_rounds:
            linked_rounds, since_s, linked_s = settled, linked_s, time.time()
            link_equal_blobs([home.blobs for home in testnet.homes], since_s)
        if failures is not None:
            failures.check(statuses)
        front = max((found.status["height"] for found in statuses if found.status is not None), default=-1)
        if front > height:
            height, last_block = front, time.monotonic()
        if failures is None and time.monotonic() > last_block + PATIENCE_S:
            require_enough_sites(statuses, needed)
        if time.monotonic() > last_block + STALL_DEADLINE_S:
            what, first = f"no block after {height} for {STALL_DEADLINE_S:.0f} s", testnet.homes[0]
            raise TestnetError(f"{what}: see the logs, such as {first.log_file}", log_tail(first))
        if all(_has_ended(found, tasks) for found in statuses):
            return
        time.sleep(max(WATCH_INTERVAL_S, min(MAX_WATCH_INTERVAL_S, WATCH_SHARE * (time.monotonic() - started_s))))


def _has_ended(found: NodeStatus, tasks: int) -> bool:
    """Whether a running node knows at least so many tasks, and none goes on."""
    if found.rpc is None or found.status is None or found.status["phase"] != "idle":
        return False
    try:
        with client_at(Home(found.home), found.rpc) as client:
            known = client.tasks()
            return len(known) >= tasks and all(task["status"] in ENDED for task in known)
    except UnreachableError, RpcError:
        return False


def _settled_rounds(statuses: Sequence[NodeStatus]) -> int:
    return max((found.status["settled_rounds"] for found in statuses if found.status is not None), default=0)


def _link_blobs(testnet: Testnet) -> None:
    if can_link(testnet.directory):
        link_equal_blobs([home.blobs for home in testnet.homes])


def _report(testnet: Testnet, client: LauncherClient) -> dict[str, Any]:
    """The report, made by a child of the launcher: importing torch here would take seconds."""
    target, log = testnet.directory / f"{REPORT_FILE}.new", testnet.run / "report.log"
    target.unlink(missing_ok=True)  # that of an earlier run must not hide a failure
    request = StartProcess("report", REPORT_ENTRY, (str(testnet.directory), str(target)), str(log))
    processes.run_child(client, request)
    try:
        report: dict[str, Any] = json.loads(target.read_text(encoding="utf-8"))
    except (FileNotFoundError, ValueError) as error:
        lines = log.read_text(encoding="utf-8", errors="replace").splitlines() if log.exists() else []
        raise TestnetError(f"the report could not be created: see {log}", lines[-LOG_TAIL_LINES:]) from error
    target.replace(testnet.directory / REPORT_FILE)
    return with_notes(report, testnet.directory)
