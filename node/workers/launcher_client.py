"""Starting a launcher, and asking it for nodes and workers. What it is itself is in `launcher`."""

import os
import select
import socket
import struct
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bflnode.storage.known_process import KnownProcess

from .code_stamp import code_stamp
from .launcher_messages import (
    LAUNCHER_MESSAGES,
    NODE_ENTRY,
    NODES_DEADLINE_S,
    READY_LINE,
    REQUEST_DEADLINE_S,
    WORKER_ENTRY,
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
from .process_messages import ProcessMessageError
from .sockets import ADDRESS_FILE, new_launcher_socket

LAUNCHER_VARIABLE = "BFLNODE_LAUNCHER"
"""The environment variable that tells nodes where the launcher's socket is."""

READY_DEADLINE_S = 180
"""Importing takes 6 s alone, a minute on a cold disk with two busy cores."""

_CREDENTIALS = struct.Struct("3i")
"""What the kernel tells of a socket's other end: process, user and group (`struct ucred`)."""


@dataclass(frozen=True, slots=True)
class LauncherClient:
    """Asks a launcher; each request is a connection of its own. Blocking: call it from a thread in async code."""

    socket_path: Path

    def start_node(self, home: Path, arguments: Sequence[str], log_path: Path) -> int:
        """Fork a node and call its daemon with (home, *arguments); its process id.

        Raises:
            LauncherError: the launcher is gone or refuses.
        """
        return self.start(StartProcess("node", NODE_ENTRY, (os.fspath(home), *arguments), os.fspath(log_path)))

    def start_worker(self, arguments: Sequence[str], log_path: Path) -> int:
        """Fork a worker process with the command-line arguments of `main`; its process id.

        Raises:
            LauncherError: the launcher is gone or refuses.
        """
        return self.start(StartProcess("worker", WORKER_ENTRY, tuple(arguments), os.fspath(log_path)))

    def stop(self) -> tuple[int, ...]:
        """End all nodes and workers, then the launcher; process ids of those that had to be killed.

        Raises:
            LauncherError: the launcher is gone already.
        """
        answer = self._ask(Stop(), NODES_DEADLINE_S + WORKERS_DEADLINE_S + REQUEST_DEADLINE_S)
        if not isinstance(answer, Stopped):
            raise LauncherError(f"the launcher at {self.socket_path} answered {answer}")
        return answer.killed

    def preload_boosting(self) -> None:
        """Spare each later worker the import for a table's baseline; raises `LauncherError` if the launcher is gone."""
        self._ask(PreloadBoosting(), READY_DEADLINE_S)

    def preload_torch(self) -> None:
        """Have a launcher with `defers_torch` import torch now; raises `LauncherError` if that fails."""
        answer = self._ask(PreloadTorch(), READY_DEADLINE_S)
        if isinstance(answer, LauncherRefused):
            raise LauncherError(answer.explanation)

    def recipe_server(self, python: str, variables: Mapping[str, str]) -> socket.socket:
        """The socket of the recipes' fork server with this environment; raises `LauncherError`."""
        files: list[int] = []
        request = RecipeServer(python, tuple(sorted(variables.items())), process_isolation())
        answer = self._ask(request, REQUEST_DEADLINE_S, files)
        if not files:
            raise LauncherError(f"the launcher at {self.socket_path} answered {answer}")
        return socket.socket(fileno=files[0])

    def has_installed_code(self) -> bool:
        """Whether the launcher runs the code that is installed here now; raises `LauncherError` if it is gone."""
        installed = LoadedCode(code_stamp())
        try:
            return self._ask(installed, REQUEST_DEADLINE_S) == installed
        except LauncherError as error:
            if isinstance(error.__cause__, ProcessMessageError):  # another release does not know the request
                return False
            raise

    def is_alive(self) -> bool:
        """Whether a launcher listens."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            return connection.connect_ex(os.fspath(self.socket_path)) == 0

    def start(self, request: StartProcess) -> int:
        """Fork any of our entries; its process id.

        Raises:
            LauncherError: the launcher is gone or refuses, or runs in another container, whose ids mean nothing here.
        """
        answer = self._ask(request, REQUEST_DEADLINE_S)
        if isinstance(answer, LauncherRefused):
            raise LauncherError(answer.explanation)
        if not isinstance(answer, Started):
            raise LauncherError(f"the launcher at {self.socket_path} answered {answer}")
        return answer.process_id

    def _ask(self, request: LauncherMessage, deadline_s: float, files: list[int] | None = None) -> LauncherMessage:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
                connection.settimeout(deadline_s)
                connection.connect(os.fspath(self.socket_path))
                if isinstance(request, StartProcess) and not _is_in_our_namespace(connection):
                    raise LauncherError(f"the launcher at {self.socket_path} runs in another container: use it there")
                connection.sendall(LAUNCHER_MESSAGES.encode(request))
                return receive_message(connection, files)
        except (OSError, ProcessMessageError) as error:
            raise LauncherError(f"no launcher answers at {self.socket_path}: {error}") from error


@dataclass(frozen=True, slots=True)
class RunningLauncher:
    """A launcher that this process started."""

    process: subprocess.Popen[bytes]
    client: LauncherClient

    def end(self) -> int:
        """Wait until it has ended, and kill it if it doesn't; its exit status."""
        try:
            return self.process.wait(REQUEST_DEADLINE_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait()


@dataclass(frozen=True, slots=True)
class StartingLauncher:
    """A launcher that this process started and that is importing."""

    process: subprocess.Popen[bytes]
    client: LauncherClient
    log_path: Path

    def wait(self) -> RunningLauncher:
        """Wait until it has imported everything; it is killed if this fails or is interrupted.

        Raises:
            LauncherError: it ended or wasn't ready in time; the message has the end of its log.
        """
        stdout = self.process.stdout
        assert stdout is not None, "its standard output is a pipe"
        try:
            readable, _, _ = select.select([stdout], [], [], READY_DEADLINE_S)
            line = os.read(stdout.fileno(), len(READY_LINE)) if readable else b""
            if line != READY_LINE:
                status = self.kill()
                tail = "\n".join(self.log_path.read_text(errors="replace").splitlines()[-12:])
                cause = f"ended with status {status}" if readable else f"wasn't ready within {READY_DEADLINE_S} s"
                raise LauncherError(f"the launcher {cause}. Its log {self.log_path} ends with:\n{tail}")
        except BaseException:
            self.kill()
            raise
        finally:
            stdout.close()
        return RunningLauncher(self.process, self.client)

    def kill(self) -> int:
        """End it before it is ready; its exit status."""
        self.process.kill()
        return self.process.wait()


def begin_launcher(directory: Path, *, is_tied: bool = False, defers_torch: bool = False) -> StartingLauncher:
    """Start a launcher whose socket and log are in `directory`, and don't wait: importing takes seconds.

    Children find it if the caller hands `LAUNCHER_VARIABLE` on; those it forks itself have it set.

    Args:
        directory: made if it doesn't exist. If its disk cannot hold a socket, that is among the temporary files.
        is_tied: whether it ends, with all its children, when this process does, however that dies.
        defers_torch: whether torch waits for `LauncherClient.preload_torch`, because the task may not need it.
    """
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    socket_path, log_path = new_launcher_socket(directory), directory.resolve() / "launcher.log"
    is_elsewhere = socket_path.parent != log_path.parent
    environment = {**os.environ, LAUNCHER_VARIABLE: os.fspath(socket_path)}
    environment |= dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
    with log_path.open("wb") as log:
        process = subprocess.Popen(
            [
                sys.executable,
                "-P",
                "-m",
                "bflnode.node.workers.launcher",
                os.fspath(socket_path),
                *(["--tied"] if is_tied else []),
                *(["--defer-torch"] if defers_torch else []),
                *(["--address-file", os.fspath(log_path.with_name(ADDRESS_FILE))] if is_elsewhere else []),
            ],
            stdin=subprocess.PIPE if is_tied else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=log,
            env=environment,
            start_new_session=True,
        )
    return StartingLauncher(process, LauncherClient(socket_path), log_path)


def start_launcher(directory: Path) -> RunningLauncher:
    """Start a launcher and wait until it has imported everything.

    Raises:
        LauncherError: it ended or wasn't ready in time; the message has the end of its log.
    """
    return begin_launcher(directory).wait()


def _is_in_our_namespace(connection: socket.socket) -> bool:
    """Whether who listens at the other end of a Unix-domain socket names processes as we do."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, _, _ = _CREDENTIALS.unpack(credentials)  # as seen from here: 0 where it can't be
    try:
        with KnownProcess(pid) as peer:
            return peer.is_in_our_namespace()
    except OSError:
        return False
