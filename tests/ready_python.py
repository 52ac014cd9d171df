"""A `python` that has imported everything, so that programs which tests start as a user does are there at once.

```
test or shell --exec--> CALLER --what, where, standard files--> program_server --fork--> the program
                               <------ process id, exit status ------
```

The program has its caller's folder, environment, standard files and network, gets its signals and dies with it. What it
starts with `sys.executable` is forked as well.
"""

import fcntl
import os
import subprocess
import sys
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import pytest

from bflnode.node.workers.launcher_messages import StartProcess
from tests import program_server
from tests.fork_server import fork_server
from tests.waiting import SOON_S, eventually

REAL_PYTHON = sys.executable
"""Before any test has replaced it."""

RECIPE_IMPORTS = ("bflnode.fl.train.own_check", "torch._dynamo")
"""The slow imports of most recipes that the fork server lacks."""

CALLER = """\
#!{python} -IS
import array, marshal, os, signal, socket, sys
arguments = sys.argv[1:]
if not any(part == "-m" or part.endswith(".py") for part in arguments[:2]):
    os.execv({python!r}, [{python!r}, *arguments])
connection = socket.socket(socket.AF_UNIX)
connection.connect({path!r})
what = marshal.dumps((sys.argv[0], arguments, os.getcwd(), dict(os.environ)))
files = array.array("i", [0, 1, 2])
connection.sendmsg([len(what).to_bytes(4, "big")], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, files)])
connection.sendall(what)
for file in files:
    os.close(file)
process = int.from_bytes(connection.recv(4), "big")
for number in (signal.SIGTERM, signal.SIGINT):
    signal.signal(number, lambda number, _: os.kill(process, number))
status = int.from_bytes(connection.recv(4), "big", signed=True)
if status < 0:
    if status != -signal.SIGKILL:
        signal.signal(-status, signal.SIG_DFL)
    os.kill(os.getpid(), -status)
os._exit(status)
"""


@cache
def ready_python(*modules: str) -> str:
    """Its path. It takes `-m MODULE` and `FILE.py`, before which `-P` may stand; for all else it is real Python.

    It has imported `modules` too. All processes of a test run share it.
    """
    with shared_folder(f"{zlib.crc32(' '.join(modules).encode()):08x}") as folder:
        return served_python(folder, "tests.program_server:serve", f"{folder}/socket", *modules)


@contextmanager
def shared_folder(name: str) -> Iterator[Path]:
    """A folder that lasts as long as the test run, locked against the run's other processes."""
    folder = fork_server().client.socket_path.with_name(name)
    folder.mkdir(exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder


def served_python(folder: Path, entry: str, *arguments: str) -> str:
    """The Python of the program server in a `shared_folder`. The first call has the fork server start it."""
    if not (folder / "socket").exists():
        fork_server().client.start(StartProcess("node", entry, arguments, f"{folder}/log"))
        _caller(folder)
    return os.fspath(folder / "python")


@contextmanager
def starting_at_once(*modules: str) -> Iterator[None]:
    """Let programs that the product starts from this process meanwhile be forked."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "executable", ready_python(*modules))
        yield


@contextmanager
def ready_python_of(environment: Mapping[str, str], folder: Path) -> Iterator[str]:
    """The same for another version of the program: that which Python finds in an environment."""
    folder.mkdir()
    command = [sys.executable, "-P", program_server.__file__, f"{folder}/socket"]
    with (folder / "log").open("wb") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
    try:
        yield _caller(folder)
    finally:
        server.terminate()
        server.wait()


def _caller(folder: Path) -> str:
    """The program that asks the server of a folder, once that listens."""
    path, caller = folder / "socket", folder / "python"
    caller.write_text(CALLER.format(python=REAL_PYTHON, path=os.fspath(path)))
    caller.chmod(0o755)
    eventually(f"the server listens: see {folder}/log", path.exists, interval_s=SOON_S)
    return os.fspath(caller)
