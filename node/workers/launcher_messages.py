"""What is said between the launcher and who asks it, over a Unix-domain socket: one request a connection.

Framing is in `process_messages`, the launcher in `launcher`, asking in `launcher_client`.
"""

import socket
from dataclasses import dataclass
from pathlib import Path
from typing import get_args

from .process_messages import RECEIVE_BYTES, FrameReader, ProcessMessageError, ProcessMessages

NODE_ENTRY = "bflnode.node.daemon:main"
WORKER_ENTRY = "bflnode.node.workers.main:main"
"""Entries are called with their command-line arguments and return an exit status."""

READY_LINE = b"ready\n"

REQUEST_DEADLINE_S = 30
"""A fork takes some 20 ms; the launcher may be waiting for a core."""

NODES_DEADLINE_S = 30
"""A node that got SIGTERM closes its connections, one after another, within some seconds."""

WORKERS_DEADLINE_S = 5
"""A worker has nothing to save."""


class LauncherError(Exception):
    """The launcher couldn't be started or reached, or it refused."""


@dataclass(frozen=True, slots=True)
class StartProcess:
    """Fork, and call `entry` ("module:function") with the arguments, its output appended to a log."""

    kind: str
    entry: str
    arguments: tuple[str, ...]
    log_path: str


@dataclass(frozen=True, slots=True)
class Stop:
    """End all children and the launcher; answered by `Stopped` just before it ends."""


@dataclass(frozen=True, slots=True)
class PreloadBoosting:
    """Import scikit-learn for all later children. The launcher returns this message when it has finished."""


@dataclass(frozen=True, slots=True)
class PreloadTorch:
    """The same for torch, in a launcher that was started with `--defer-torch`."""


@dataclass(frozen=True, slots=True)
class RecipeServer:
    """Ask for the recipes' fork server with this environment. It is answered by `Started`, with the server's socket.

    `isolation` is the sender's `process_isolation`. The launcher refuses if its own differs.
    """

    python: str
    variables: tuple[tuple[str, str], ...]
    isolation: str


@dataclass(frozen=True, slots=True)
class LoadedCode:
    """The `code_stamp` of the sender. The launcher answers with the one that it had when it started."""

    stamp: str


@dataclass(frozen=True, slots=True)
class Started:
    """The child's process id."""

    process_id: int


@dataclass(frozen=True, slots=True)
class Stopped:
    """All children are gone.

    Attributes:
        killed: process ids of those that needed SIGKILL.
    """

    killed: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class LauncherRefused:
    """Why nothing was done."""

    explanation: str


LauncherMessage = (
    StartProcess
    | Stop
    | Started
    | Stopped
    | LauncherRefused
    | PreloadBoosting
    | LoadedCode
    | PreloadTorch
    | RecipeServer
)

LAUNCHER_MESSAGES: ProcessMessages[LauncherMessage] = ProcessMessages(*get_args(LauncherMessage))


def process_isolation() -> str:
    """This process's namespaces, control group and privileges, which a fork of another process cannot take over."""
    folder = Path("/proc/self")
    status = (folder / "status").read_text(errors="replace").splitlines()
    privileges = [line for line in status if line.startswith(("Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp"))]
    namespaces = sorted(str(link.readlink()) for link in (folder / "ns").iterdir() if "_for_" not in link.name)
    return "\n".join([*privileges, *namespaces, (folder / "cgroup").read_text(errors="replace")])


def receive_message(connection: socket.socket, files: list[int] | None = None) -> LauncherMessage:
    """The one message a peer sends. A descriptor that comes with it is appended to `files`, if those are given.

    Raises:
        ProcessMessageError: it is malformed or the connection ended early.
    """
    reader = FrameReader(LAUNCHER_MESSAGES)
    while True:
        data, received, _, _ = socket.recv_fds(connection, RECEIVE_BYTES, 0 if files is None else 1)
        if files is not None:
            files += received
        if not data:
            raise ProcessMessageError("the connection ended before a complete message arrived")
        for message in reader.feed(data):
            return message
