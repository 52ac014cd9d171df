"""The fork server of a testnet: imports everything once, then forks nodes and their workers from that.

`python -m bflnode.node.workers.launcher SOCKET` is one process with one thread. Twenty processes that each import torch
cost 54 CPU-seconds and 280 MiB each; forks share the imported pages and start in milliseconds.

```
bflnode testnet --StartNode-->  launcher --fork--> node 1 … n     setsid, own log
node (trainer)  --StartWorker-> launcher --fork--> worker 1 … n
worker          --RecipeServer> launcher --exec--> fork server of recipes
                <--- Started / LauncherRefused
```

A fork copies one thread only, so a lock held by another would stay locked for ever: the launcher refuses to fork
unless it has exactly one. Who asks it does so through `launcher_client`; how nodes are laid out and watched is the
testnet's business.
"""

import argparse
import contextlib
import gc
import importlib
import importlib.util
import logging
import os
import select
import signal
import socket
import sys
import sysconfig
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NoReturn

from bflnode.fl import torch_setup
from bflnode.fl.recipes import fork_server
from bflnode.fl.support.dependencies import unmet_dependency
from bflnode.storage.home_lock import is_same_file

from .code_stamp import code_stamp
from .launcher_messages import (
    LAUNCHER_MESSAGES,
    NODES_DEADLINE_S,
    READY_LINE,
    REQUEST_DEADLINE_S,
    WORKERS_DEADLINE_S,
    LauncherError,
    LauncherMessage,
    LauncherRefused,
    LoadedCode,
    PreloadBoosting,
    PreloadTorch,
    RecipeServer,
    Started,
    StartProcess,
    Stop,
    Stopped,
    process_isolation,
    receive_message,
)
from .process_messages import MAX_SOCKET_PATH_BYTES, RECEIVE_BYTES, ProcessMessageError

ENTRY_PREFIX = "bflnode."
"""Nothing else is ever called."""

PRELOADED_MODULES = (
    "trio",
    "libp2p",
    "libp2p.pubsub.gossipsub",
    "libp2p.pubsub.pubsub",
    "libp2p.security.noise.transport",
    "libp2p.stream_muxer.yamux.yamux",
    "starlette.applications",
    "starlette.routing",
    "hypercorn.trio",
    "urllib3",
    "plyvel",
    "click",
    "rich.console",
    "rich.table",
    "pydantic",
    "nacl.signing",
    "msgpack",
    "bflnode.node.workers.handlers",
)
"""Besides `bflnode.fl.torch_setup.preload`: what a node imports."""

SOCKET_CHECK_S = 1.0
"""How soon the launcher notices that its folder was deleted, after which no command could stop it."""

MAX_RECIPE_SERVERS = 4
"""Each holds torch in memory. A testnet needs one per number of threads."""

HANDLED_SIGNALS = (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT)

_log = logging.getLogger(__name__)


class _ChildExit(BaseException):
    """Unwinds a forked child out of the server, so that nothing of the server's runs in it."""

    def __init__(self, request: StartProcess) -> None:
        self.request = request


@dataclass(slots=True)
class _Server:
    """The launcher's loop: one request after another, children reaped in between.

    Attributes:
        listener: where requests come in.
        wake: where signals' numbers arrive.
        has_socket_file: whether the listener can still be reached by its path.
        code: what was installed when the launcher started.
        tie: a descriptor that is readable once the process to which the launcher is tied has ended.
        children: their kinds, by process id.
        recipe_servers: their process ids and sockets, by request and time of the last change to the packages.
        is_stopping: whether this is the end.
    """

    listener: socket.socket
    wake: socket.socket
    has_socket_file: Callable[[], bool]
    code: LoadedCode
    tie: int | None = None
    children: dict[int, str] = field(default_factory=dict)
    recipe_servers: dict[tuple[RecipeServer, int], tuple[int, socket.socket]] = field(default_factory=dict)
    is_stopping: bool = False

    def serve(self) -> None:
        """Answer requests until told to stop; all children are gone when this returns.

        Raises:
            _ChildExit: in a forked child.
        """
        while not self.is_stopping:
            watched: list[socket.socket | int] = [self.listener, self.wake, *([] if self.tie is None else [self.tie])]
            readable, _, _ = select.select(watched, [], [], SOCKET_CHECK_S)
            if self.tie is None and not self.has_socket_file():
                _log.info("the testnet's folder was deleted")
                break
            if self.tie in readable:
                _log.info("the launcher's parent process has ended")
                self.is_stopping = True
                continue
            if self.wake in readable:
                self._handle_signals()
            if self.listener in readable:
                connection, _ = self.listener.accept()
                with connection:
                    self._handle(connection)
        self._end_children()

    def _handle_signals(self) -> None:
        numbers = self.wake.recv(RECEIVE_BYTES)
        self._reap()
        if signal.SIGTERM in numbers or signal.SIGINT in numbers:
            _log.info("stopping on a signal")
            self.is_stopping = True

    def _handle(self, connection: socket.socket) -> None:
        connection.settimeout(REQUEST_DEADLINE_S)
        try:
            request = receive_message(connection)
            if isinstance(request, RecipeServer) and request.isolation == process_isolation():
                pid, server = self._recipe_server(request)
                socket.send_fds(connection, [LAUNCHER_MESSAGES.encode(Started(pid))], [server.fileno()])
            else:
                connection.sendall(LAUNCHER_MESSAGES.encode(self._answer(request)))
        except (OSError, ProcessMessageError) as error:
            _log.warning("a request failed: %s", error)

    def _answer(self, request: LauncherMessage) -> LauncherMessage:
        match request:
            case StartProcess():
                return self._start(request)
            case PreloadBoosting():
                torch_setup.preload_boosting()
                return request
            case PreloadTorch():
                return _preload_torch(request)
            case RecipeServer():
                return LauncherRefused("the launcher has other namespaces or privileges")
            case LoadedCode():
                return self.code
            case Stop():
                self.is_stopping = True
                return Stopped(self._end_children())
            case _:
                return LauncherRefused(f"{type(request).__name__} is not a valid request")

    def _start(self, request: StartProcess) -> LauncherMessage:
        if not request.entry.startswith(ENTRY_PREFIX):
            return LauncherRefused(f"{request.entry} is not a bflnode entry point")
        try:
            Path(request.log_path).parent.mkdir(parents=True, exist_ok=True)
            Path(request.log_path).open("ab").close()
            refuse_threads()
            # A signal that reached the child before it has its own handlers would be lost: hold it back.
            signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED_SIGNALS)
            pid = os.fork()
        except OSError as error:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)
            return LauncherRefused(f"{request.kind} cannot be started: {error}")
        if pid == 0:
            for _, server in self.recipe_servers.values():
                server.close()
            raise _ChildExit(request)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)
        self.children[pid] = request.kind
        _log.info("%s is process %d, log %s", request.kind, pid, request.log_path)
        return Started(pid)

    def _recipe_server(self, request: RecipeServer) -> tuple[int, socket.socket]:
        """The process id and socket of a fork server, which may still be importing.

        It is no fork of the launcher, which has the user's whole environment. Installing a package gives a new one.
        """
        key = (request, Path(sysconfig.get_path("purelib")).stat().st_mtime_ns)
        if key not in self.recipe_servers:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with theirs:
                command = [request.python, "-u", fork_server.__file__]
                files = [(os.POSIX_SPAWN_DUP2, theirs.fileno(), 0), (os.POSIX_SPAWN_DUP2, 2, 1)]
                pid = os.posix_spawn(request.python, command, dict(request.variables), file_actions=files)
            self.children[pid] = "recipe server"
            self.recipe_servers[key] = (pid, ours)
            _log.info("recipe server is process %d", pid)
        self.recipe_servers[key] = self.recipe_servers.pop(key)  # the least recently used one comes first
        if len(self.recipe_servers) > MAX_RECIPE_SERVERS:
            _, unused = self.recipe_servers.pop(next(iter(self.recipe_servers)))
            unused.close()  # which ends that server
        return self.recipe_servers[key]

    def _reap(self) -> None:
        """Collect the children that ended; a signal may stand for several."""
        for pid in list(self.children):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                kind = self.children.pop(pid)
                for key in [key for key, (server, _) in self.recipe_servers.items() if server == pid]:
                    self.recipe_servers.pop(key)[1].close()
                _log.info("%s, process %d, ended: status %d", kind, pid, os.waitstatus_to_exitcode(status))

    def _end_children(self) -> tuple[int, ...]:
        """Nodes first, since they end their workers; returns who needed SIGKILL."""
        killed = self._end(("node",), NODES_DEADLINE_S)
        return killed + self._end(None, WORKERS_DEADLINE_S)

    def _end(self, kinds: tuple[str, ...] | None, deadline_s: float) -> tuple[int, ...]:
        self._reap()
        for pid in self._of(kinds):
            os.kill(pid, signal.SIGTERM)  # not reaped yet, so the process id is still this child's
        deadline = time.monotonic() + deadline_s
        while self._of(kinds) and (left := deadline - time.monotonic()) > 0:
            if select.select([self.wake], [], [], left)[0]:
                self.wake.recv(RECEIVE_BYTES)
            self._reap()
        survivors = self._of(kinds)
        for pid in survivors:
            _log.warning("process %d ignores SIGTERM for %g s: killing it", pid, deadline_s)
            os.kill(pid, signal.SIGKILL)
        for pid in survivors:
            os.waitpid(pid, 0)
            del self.children[pid]
        return survivors

    def _of(self, kinds: tuple[str, ...] | None) -> tuple[int, ...]:
        return tuple(pid for pid, kind in self.children.items() if kinds is None or kind in kinds)


def main(arguments: Sequence[str] | None = None) -> int:
    """Import, listen, say "ready" on standard output, and serve until SIGTERM or `Stop`."""
    parser = argparse.ArgumentParser(
        prog="python -m bflnode.node.workers.launcher", description="The fork server of a testnet."
    )
    parser.add_argument("socket", type=Path, help="path of the Unix-domain socket to listen on")
    parser.add_argument(
        "--tied", action="store_true", help="exit when standard input closes, as it does when the parent process dies"
    )
    parser.add_argument("--address-file", type=Path, help="file that names the socket; exit when it is deleted")
    parser.add_argument("--defer-torch", action="store_true", help="import torch only on request")
    options = parser.parse_args(arguments)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s", force=True)

    try:
        listener = listen(options.socket)
        has_socket_file = partial(is_same_file, options.socket, options.socket.stat())
    except (LauncherError, OSError) as error:
        _log.error("%s", error)
        return 1
    code = LoadedCode(code_stamp())
    if not options.defer_torch:
        torch_setup.preload()  # leaves the collector enabled
    gc.disable()  # importing makes little garbage, and looks for it again and again
    for name in PRELOADED_MODULES:
        importlib.import_module(name)
    if importlib.util.find_spec("bflnode.node.daemon") is not None:
        importlib.import_module("bflnode.node.daemon")
    refuse_threads()
    gc.enable()
    gc.collect()
    gc.freeze()  # collections in children then don't touch, and so copy, the pages they share

    wake, wake_sender = socket.socketpair()
    wake.setblocking(False)
    wake_sender.setblocking(False)
    signal.set_wakeup_fd(wake_sender.fileno())
    for number in HANDLED_SIGNALS:
        signal.signal(number, _note_signal)

    def is_reachable() -> bool:
        return has_socket_file() and (options.address_file is None or options.address_file.exists())

    os.write(sys.stdout.fileno(), READY_LINE)
    forked_for: StartProcess | None = None
    try:
        _Server(listener, wake, is_reachable, code, sys.stdin.fileno() if options.tied else None).serve()
    except _ChildExit as child:
        forked_for = child.request
    if forked_for is not None:  # not above: it would be the context of each exception that the child logs
        for inherited in (listener, wake, wake_sender):
            inherited.close()
        _run_child(forked_for)
    if has_socket_file():  # a new testnet may have taken the path
        options.socket.unlink(missing_ok=True)
    return 0


def _preload_torch(request: PreloadTorch) -> LauncherMessage:
    try:
        torch_setup.preload()
    except Exception as error:  # without its libraries, torch raises ImportError, OSError or ValueError
        if not (needed := unmet_dependency(error)):
            raise
        return LauncherRefused(f"this task needs {needed}")
    return request


def _note_signal(_number: int, _frame: object) -> None:
    """Do nothing: the signal's number arrives at the wake-up socket."""


def refuse_threads() -> None:
    """Insist on a single thread: a library that starts one on import would make forks hang now and then.

    Raises:
        RuntimeError: there are several.
    """
    tasks = Path("/proc/self/task")
    count = len(list(tasks.iterdir())) if tasks.exists() else threading.active_count()
    if count != 1 or threading.active_count() != 1:
        raise RuntimeError(f"the launcher has {count} threads, so it cannot fork safely: {threading.enumerate()}")


def listen(path: Path) -> socket.socket:
    """A listening socket for this user alone; what a dead launcher left is removed.

    Raises:
        LauncherError: a launcher is alive at this path, or it is too long for a socket.
        OSError: the directory is missing or can't be written.
    """
    length = len(os.fsencode(path))
    if length > MAX_SOCKET_PATH_BYTES:
        raise LauncherError(
            f"{path} has {length} bytes, a socket's path at most {MAX_SOCKET_PATH_BYTES}: use a shorter directory"
        )
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        if probe.connect_ex(os.fspath(path)) == 0:
            raise LauncherError(f"a launcher is already running at {path}: stop its testnet first")
    path.unlink(missing_ok=True)
    mask = os.umask(0o177)
    try:
        listener.bind(os.fspath(path))
    finally:
        os.umask(mask)
    listener.listen(64)
    return listener


def _run_child(request: StartProcess) -> NoReturn:
    """Turn the forked process into what was asked for; never returns to the launcher's code."""
    os.setsid()
    signal.set_wakeup_fd(-1)
    for number in (signal.SIGCHLD, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)
    log = os.open(request.log_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    null = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((null, 0), (log, 1), (log, 2)):
        os.dup2(source, target)
    os.close(log)
    os.close(null)
    with contextlib.suppress(OSError):  # a name for ps, where the system has one
        Path("/proc/self/comm").write_text(f"bflnode-{request.kind}"[:15])
    logging.getLogger().handlers.clear()
    module, _, function = request.entry.partition(":")
    status = 1
    try:
        status = getattr(importlib.import_module(module), function)(list(request.arguments)) or 0
    except SystemExit as leave:
        if isinstance(leave.code, str):
            sys.stderr.write(leave.code + "\n")
        status = leave.code if isinstance(leave.code, int) else int(leave.code is not None)
    except BaseException:  # noqa: BLE001  # the process' edge: its traceback belongs in its own log
        traceback.print_exc()
    logging.shutdown()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


if __name__ == "__main__":
    sys.exit(main())
