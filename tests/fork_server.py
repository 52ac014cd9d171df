"""The tests' fork server: a launcher that forks what tests define, too; importing everything costs seconds each time.

The processes of a test run share one, which ends with the run, however that dies, and so does all it has forked.
"""

import atexit
import gc
import importlib
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE, LauncherClient
from bflnode.node.workers.launcher_messages import READY_LINE, StartProcess
from tests.waiting import SOON_S, eventually

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

SHARED_VARIABLE = "TESTS_BFLNODE_FORK_SERVER"
"""Process id and folder of the server that the processes of a test run share. No other process inherits it."""

_shared = os.environ.pop(SHARED_VARIABLE, None)

ENVIRONMENT = {**os.environ, "PYTHONPATH": os.fspath(Path(__file__).parents[1]), "OMP_NUM_THREADS": "1"}
"""As it was before any test changed it."""

LATE_IMPORTS = (
    *("numpy.ma", "scipy.special", "sklearn.ensemble", "tomlkit", "bflnode.studies", "bflnode.fl.dp.dp_sgd"),
    *("bflnode.node.keys.keystore", "bflnode.node.api.task_names", "bflnode.node.testnets.run"),
)
"""The product imports these on first use, which every forked process would repeat: scikit-learn takes three seconds."""


@dataclass(frozen=True, slots=True)
class ForkServer:
    """A launcher that forks what tests define, too."""

    process_id: int
    client: LauncherClient


def begin_fork_server() -> str:
    """Start a server, and don't wait for it; what `SHARED_VARIABLE` is for those that share it."""
    folder = tempfile.TemporaryDirectory(prefix="bflfork-")
    socket, ready, log_file = (f"{folder.name}/{name}" for name in ("launcher.sock", "ready", "launcher.log"))
    with Path(ready).open("wb") as said, Path(log_file).open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "tests.fork_server", socket, "--tied"],
            stdin=subprocess.PIPE,
            stdout=said,
            stderr=log,
            cwd=Path(__file__).parents[1],  # a test's own folder may be deleted before the server ends
            env={**ENVIRONMENT, LAUNCHER_VARIABLE: socket},
            start_new_session=True,
        )

    def end() -> None:
        with process:  # which closes its standard input, and waits
            pass
        folder.cleanup()

    atexit.register(end)
    return f"{process.pid} {folder.name}"


@cache
def fork_server() -> ForkServer:
    """The run's, or else this process' own, which is started."""
    process_id, _, folder = (_shared or begin_fork_server()).partition(" ")
    said = Path(folder) / "ready"
    eventually(f"the server is ready: see {folder}/launcher.log", lambda: said.read_bytes() == READY_LINE)
    return ForkServer(int(process_id), LauncherClient(Path(folder) / "launcher.sock"))


@dataclass(frozen=True, slots=True)
class Forked:
    """A process that a launcher has forked."""

    process_id: int
    launcher: LauncherClient

    def wait(self, deadline_s: float) -> int:
        """Its exit status, once it has ended.

        Raises:
            AssertionError: not before the deadline.
        """
        log = self.launcher.socket_path.with_name("launcher.log")
        ended = re.compile(rf"process {self.process_id}, ended: status (-?\d+)")

        def look() -> re.Match[str] | None:
            *_, since_start = log.read_text(errors="replace").split(f" is process {self.process_id}, ")
            return ended.search(since_start)  # an earlier process may have had the same id

        found = eventually(f"process {self.process_id} ends", look, deadline_s)
        return int(found[1])


@contextmanager
def forking() -> Iterator[None]:
    """Let nodes and trainers that this process starts meanwhile find the server."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(LAUNCHER_VARIABLE, os.fspath(fork_server().client.socket_path))
        yield


def fork_launcher(folder: Path) -> Forked:
    """Have the server fork a launcher with its socket and log in a folder: `run` of a testnet, for its commands."""
    client = LauncherClient(folder / "launcher.sock")
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    # As "node" it has time to end its own children.
    entry, log = "bflnode.node.workers.launcher:main", folder / "launcher.log"
    request = StartProcess("node", entry, (os.fspath(client.socket_path),), os.fspath(log))
    forked = Forked(fork_server().client.start(request), fork_server().client)
    eventually(f"it listens: see {log}", client.is_alive, interval_s=SOON_S)
    return forked


def fork_node(client: LauncherClient, home: "Home", entry: str, *arguments: str) -> Forked:
    """Have a launcher call a function of tests with arguments and a home, at which that runs a node."""
    request = StartProcess("node", entry, (*arguments, os.fspath(home.root)), os.fspath(home.log_file))
    return Forked(client.start(request), client)


def _save_coverage_after_each_job() -> None:
    """A node ends its workers with SIGKILL, which would lose their measurements for `make coverage`."""
    from coverage import Coverage

    from bflnode.node.workers.main import _Worker

    answer = _Worker._answer

    def answer_and_save(worker, job):
        message = answer(worker, job)
        Coverage.current().save()
        return message

    _Worker._answer = answer_and_save


def _preload() -> None:
    from bflnode.fl import torch_setup
    from bflnode.node.cli.root import bflnode

    torch_setup.preload()
    gc.disable()  # until the launcher has frozen the imported objects
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("JE_ARROW_MALLOC_CONF", "background_thread:false")  # a launcher must have only one thread
        for name in LATE_IMPORTS:
            importlib.import_module(name)
    list(bflnode.commands.values())  # imports every command's module


if __name__ == "__main__":
    os.environ[SHARED_VARIABLE] = f"{os.getpid()} {Path(sys.argv[1]).parent}"  # for the imported copy of this module
    from bflnode.node.workers import launcher
    from tests.forked_recipes import fork_recipes

    _preload()
    fork_recipes()
    if "COVERAGE_PROCESS_CONFIG" in os.environ:
        _save_coverage_after_each_job()
    launcher.ENTRY_PREFIX = ("bflnode.", "tests.")  # type: ignore[assignment]  # what `startswith` takes
    sys.exit(launcher.main())
