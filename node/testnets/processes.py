"""Processes of a testnet: a launcher in the background, nodes forked from it, and what each of them says.

    up      launcher (once) --fork--> node0 … nodeN, until each answers over RPC
    down    SIGTERM, wait, SIGKILL; when no node is left the launcher ends too

A node is found by the lock of its home, whoever started it; the launcher by its socket in DIR/run. So every command
works from any terminal, and a testnet outlives the command that started it. The folders are the business of
`homes`.
"""

import contextlib
import shlex
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from bflnode.fl.support.dependencies import is_installed
from bflnode.node.api.chain_types import Status
from bflnode.node.api.errors import ElsewhereError, RpcError, UnreachableError
from bflnode.node.config.home import Home, HomeError
from bflnode.node.log_reading import log_tail
from bflnode.node.queries.reader import RunningNode, client_at, find_node, find_running, open_reader
from bflnode.node.support.private_files import close_to_others, warn_of_open_disks
from bflnode.node.workers.launcher_client import LauncherClient, start_launcher
from bflnode.node.workers.launcher_messages import StartProcess
from bflnode.node.workers.sockets import launcher_socket
from bflnode.storage.errors import StorageError
from bflnode.storage.home_lock import running_pid
from bflnode.storage.known_process import KnownProcess

from .ports import port_obstacle

if TYPE_CHECKING:
    from .folder import Testnet

READY_DEADLINE_S = 120.0
"""A forked node answers within 2 s alone; many of them on a loaded machine take far longer."""

STOP_DEADLINE_S = 30.0
"""A node that got SIGTERM closes its connections and its database within some seconds."""

KILL_DEADLINE_S = 10.0
"""SIGKILL takes effect once a blocking disk operation returns."""

POLL_INTERVAL_S = 0.1
"""Often enough that nobody notices, rare enough that it costs nothing."""

STATUS_TIMEOUT_S = 5.0
"""A node that is this late with its status is shown as not answering."""

MAX_ASKED = 16
"""Nodes asked at the same time: on a busy machine each may take a second to answer."""

Found = TypeVar("Found")


class TestnetError(Exception):
    """A testnet's processes don't do what they should. The message names the node, the cause and where to look.

    Attributes:
        log: the last lines of the log in question.
    """

    def __init__(self, message: str, log: Sequence[str] = ()) -> None:
        self.log = tuple(log)
        super().__init__(message)


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """One node of a testnet.

    Attributes:
        name: of the node.
        home: its folder.
        pid: of its process, None when it isn't running.
        rpc: where it answers, None when it isn't running or not up yet.
        status: what it answers, or what its home says when it isn't running; None when neither can be had.
        error: why there is no status.
    """

    name: str
    home: Path
    pid: int | None
    rpc: str | None
    status: Status | None
    error: str | None = None

    def to_json(self) -> dict[str, Any]:
        """The status with the node's name, home, pid and RPC address."""
        own = {"name": self.name, "home": str(self.home), "pid": self.pid, "rpc": self.rpc, "error": self.error}
        return {**(self.status or {}), "running": self.pid is not None, **own}


def poll(find: Callable[[], Found | None], deadline_s: float) -> Found | None:
    """What `find` returns once it isn't None, or None at the deadline."""
    end = time.monotonic() + deadline_s
    while True:
        found = find()
        if found is not None or time.monotonic() >= end:
            return found
        time.sleep(POLL_INTERVAL_S)


def launcher_client(testnet: "Testnet") -> LauncherClient:
    """The testnet's launcher, alive or not."""
    return LauncherClient(launcher_socket(testnet.run))


def run_child(client: LauncherClient, request: StartProcess) -> None:
    """Have the launcher run one of our entries, and wait until it has ended. It tells its result in a file of its own.

    Raises:
        LauncherError: no process can be started.
    """
    with contextlib.suppress(ProcessLookupError), KnownProcess(client.start(request)) as process:
        process.wait()


def ensure_launcher(testnet: "Testnet") -> LauncherClient:
    """The testnet's launcher; a new one if there is none, or if it has other code than is installed.

    Raises:
        LauncherError: it can't be started.
        TestnetError: it has other code, and replacing it would stop nodes.
    """
    client = launcher_client(testnet)
    if client.is_alive() and not client.has_installed_code():
        if is_up(testnet):
            folder = shlex.quote(str(testnet.directory))
            raise TestnetError(
                f"{testnet.directory} still runs another version of bflnode, as after an update: run "
                f"`bflnode testnet down {folder}`, then `bflnode testnet up {folder}`"
            )
        stop_launcher(testnet)
    if not client.is_alive():
        client = start_launcher(testnet.run).client
    return client


def up(
    testnet: "Testnet", names: Sequence[str] = (), *, deadline_s: float = READY_DEADLINE_S
) -> tuple[NodeStatus, ...]:
    """Start nodes, all of them unless named, and wait until each answers. Those that run already are left alone.

    After a `TestnetError`, no process that this call has started is left.

    Raises:
        HomeError: there is no node of that name.
        LauncherError: no process can be started.
        TestnetError: the task needs torch and it is missing; a port is taken; the running nodes have other code; a
            node ended, or did not respond in time.
    """
    homes = [testnet.home(name) for name in names] or list(testnet.homes)
    close_to_others(testnet.private)
    warn_of_open_disks(path for home in homes for path in home.private)
    stopped = [home for home in homes if running_pid(home.root) is None]
    started: dict[Path, int] = {}
    had_launcher = launcher_client(testnet).is_alive()
    if stopped:
        _require_packages(stopped[0])
        if obstacle := port_obstacle(stopped):
            raise TestnetError(obstacle)
        client = ensure_launcher(testnet)
        for home in stopped:
            home.address_file.unlink(missing_ok=True)  # what a killed node left: its port may be another's now
            started[home.root] = client.start_node(home.root, (), home.log_file)
    end = time.monotonic() + deadline_s
    try:
        return tuple(_wait_until_ready(home, started.get(home.root), end - time.monotonic()) for home in homes)
    except TestnetError:
        _end_started(started)
        if not had_launcher:
            stop_launcher(testnet)
        raise


def _end_started(started: Mapping[Path, int]) -> None:
    """By process id, since a node that is still starting may not hold its home's lock yet."""
    with contextlib.ExitStack() as stack:
        running = {}
        for root, pid in started.items():
            with contextlib.suppress(ProcessLookupError):
                running[root.name] = stack.enter_context(KnownProcess(pid))
        _end(running, STOP_DEADLINE_S)


def _require_packages(home: Home) -> None:
    """Refuse to start nodes that could not train, and would wait until their task is cancelled."""
    from bflnode.node.task_model import training_obstacle

    for task in () if is_installed("torch") else home.load_genesis().tasks:
        if obstacle := training_obstacle(task.specification, task.terms):
            raise TestnetError(obstacle)


def _wait_until_ready(home: Home, pid: int | None, deadline_s: float) -> NodeStatus:
    """Wait for a node's status; `pid` is its process where we started it."""

    def answer() -> NodeStatus | None:
        running = _find_node(home)
        if running is None:
            if pid is not None and not _is_alive(pid):
                raise TestnetError(f"{home.root.name} ended while starting: see {home.log_file}", log_tail(home))
            return None
        found = _ask(home, running)
        return found if found.status is not None else None

    ready = poll(answer, max(0.0, deadline_s))
    if ready is None:
        raise TestnetError(f"{home.root.name} did not respond in time: see {home.log_file}", log_tail(home))
    return ready


def _find_node(home: Home) -> RunningNode | None:
    """The node on a home, None while there is none that has said where it answers.

    Raises:
        ElsewhereError: it runs in another container.
    """
    try:
        return find_running(home, patience_s=0)
    except ElsewhereError:
        raise
    except UnreachableError:
        return None


def _ask(home: Home, running: RunningNode) -> NodeStatus:
    known = (home.root.name, home.root, running.pid, running.rpc)
    try:
        with client_at(home, running.rpc) as client:
            return NodeStatus(*known, client.call("status", timeout_s=STATUS_TIMEOUT_S))
    except (UnreachableError, RpcError) as error:
        return NodeStatus(*known, None, str(error))


def down(testnet: "Testnet", names: Sequence[str] = (), *, deadline_s: float = STOP_DEADLINE_S) -> tuple[str, ...]:
    """Stop nodes, all of them unless named; when none is left the launcher ends too. Idempotent.

    Returns:
        Names of nodes that had to be killed.

    Raises:
        HomeError: there is no node of that name.
        InUseError: one runs in another container or as another user; then none is stopped.
        UnreachableError: another command uses a home, and doesn't end; then none is stopped either.
        TestnetError: a process can't be ended.
    """
    killed = stop_nodes(testnet, names, deadline_s=deadline_s)
    # With all nodes stopped, a home's lock can only be a reader's, such as the publisher of later tasks.
    if not names or all(running_pid(home.root) is None for home in testnet.homes):
        stop_launcher(testnet)
    return killed


def stop_nodes(
    testnet: "Testnet", names: Sequence[str] = (), *, deadline_s: float = STOP_DEADLINE_S
) -> tuple[str, ...]:
    """As `down`, but the launcher goes on."""
    homes = [testnet.home(name) for name in names] or list(testnet.homes)
    with contextlib.ExitStack() as stack:
        running = {}
        for home in homes:
            process = find_node(home)
            if process is not None:
                running[home.root.name] = stack.enter_context(process)
        return _end(running, deadline_s)


def stop_launcher(testnet: "Testnet") -> None:
    """End the launcher, and with it every process that it forked; does nothing when there is none."""
    client = launcher_client(testnet)
    if client.is_alive():
        client.stop()
        if poll(lambda: None if client.is_alive() else True, KILL_DEADLINE_S) is None:
            raise TestnetError(f"the launcher at {client.socket_path} did not exit: see {testnet.run / 'launcher.log'}")


def _end(processes: Mapping[str, KnownProcess], deadline_s: float) -> tuple[str, ...]:
    """As `end_processes`."""
    for process in processes.values():
        process.signal(signal.SIGTERM)
    end = time.monotonic() + deadline_s
    alive = {name: process for name, process in processes.items() if not process.wait(end - time.monotonic())}
    _kill(alive)
    return tuple(alive)


def _kill(processes: Mapping[str, KnownProcess]) -> None:
    for process in processes.values():
        process.signal(signal.SIGKILL)
    end = time.monotonic() + KILL_DEADLINE_S
    for name, process in processes.items():
        if not process.wait(end - time.monotonic()):
            raise TestnetError(f"{name} (process {process.pid}) cannot be killed: is its disk stuck?")


def kill(home: Home) -> int | None:
    """`kill -9` a node and wait until it is gone; its process id, None when it wasn't running."""
    process = find_node(home)
    if process is None:
        return None
    with process:
        _kill({home.root.name: process})
    return process.pid


def _is_alive(pid: int) -> bool:
    try:
        KnownProcess(pid).close()
    except ProcessLookupError:
        return False
    return True


def is_up(testnet: "Testnet") -> bool:
    """Whether any node runs."""
    return any(_find_node(home) is not None for home in testnet.homes)


def statuses(testnet: "Testnet", names: Sequence[str] = ()) -> tuple[NodeStatus, ...]:
    """What each node says, or its home when it isn't running; many are asked at the same time."""
    return statuses_of([testnet.home(name) for name in names] or testnet.homes)


def statuses_of(homes: Sequence[Home]) -> tuple[NodeStatus, ...]:
    """`statuses` of the given homes."""
    with ThreadPoolExecutor(MAX_ASKED) as threads:
        return tuple(threads.map(status_of, homes))


def status_of(home: Home) -> NodeStatus:
    """What one node says; a node that isn't running is read from its home."""
    name = home.root.name
    try:
        running = find_running(home, patience_s=0)
    except ElsewhereError as error:
        return NodeStatus(name, home.root, running_pid(home.root), None, None, str(error))
    except UnreachableError:
        return NodeStatus(name, home.root, running_pid(home.root), None, None, "it is starting")
    if running is not None:
        return _ask(home, running)
    try:
        with open_reader(home) as reader:
            return NodeStatus(name, home.root, None, None, reader.status())
    except (HomeError, StorageError, UnreachableError, RpcError) as error:
        return NodeStatus(name, home.root, None, None, None, str(error))
