"""Forks a program for each caller of `ready_python`, which says what for.

Nothing of ours is imported before it serves or becomes a program: it does so for earlier versions as well.
"""

import contextlib
import ctypes
import gc
import importlib.util
import marshal
import os
import runpy
import selectors
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

OWN_PATHS = os.environ.get("PYTHONPATH", "").split(os.pathsep)
"""Where this process finds modules that a program may not."""

MOUNTS_VARIABLE = "TESTS_BFLNODE_SHARE_MOUNTS"
"""Where a caller has this variable, its program also gets its mounts."""

PR_SET_PDEATHSIG = 1

pidfd_open = runpy.run_path(str(Path(__file__).parents[1] / "storage/system_calls.py"))["pidfd_open"]
"""conda's Python has no `os.pidfd_open`, and a released bflnode has no such module."""


def serve(arguments: Sequence[str]) -> NoReturn:
    """Fork a program for each caller. SIGTERM ends this process and all that it has forked."""
    callers: dict[int, socket.socket] = {}
    gc.disable()
    for module in arguments[1:]:
        importlib.import_module(module)
    gc.freeze()  # a collection in a forked program would copy every page that it visits
    gc.enable()

    def end(*_: object) -> None:
        for process in callers:
            with contextlib.suppress(ProcessLookupError):  # the loop has just reaped it
                os.kill(process, signal.SIGKILL)
        sys.exit()

    signal.signal(signal.SIGTERM, end)
    with socket.socket(socket.AF_UNIX) as listener, selectors.DefaultSelector() as selector:
        listener.bind(arguments[0] + "~")
        listener.listen(64)
        Path(arguments[0] + "~").rename(arguments[0])  # there once it listens
        selector.register(listener, selectors.EVENT_READ)
        while True:
            event = selector.select()[0][0]
            if event.fileobj is listener:
                caller, _ = listener.accept()
                try:
                    program, files = _asked_for(caller)
                except EOFError, OSError:  # a test has killed it, and later tests still need this server
                    caller.close()
                    continue
                process = os.fork()
                if process == 0:
                    signal.signal(signal.SIGTERM, signal.SIG_DFL)
                    os.setsid()
                    join(_process_of(caller), "user", "net", *["mnt"] * (MOUNTS_VARIABLE in program[-1]))
                    for file, given in enumerate(files):
                        os.dup2(given, file)
                    _run(*program)
                for file in files:
                    os.close(file)
                callers[process] = caller
                with contextlib.suppress(OSError):
                    caller.sendall(process.to_bytes(4, "big"))
                selector.register(caller, selectors.EVENT_READ, process)
                selector.register(pidfd_open(process), selectors.EVENT_READ, process)
                continue
            caller = callers[event.data]
            if event.fileobj is caller:  # it has been killed
                selector.unregister(caller)
                os.kill(event.data, signal.SIGKILL)
                continue
            status = os.waitstatus_to_exitcode(os.waitpid(event.data, 0)[1])
            selector.unregister(event.fileobj)
            os.close(event.fd)
            with contextlib.suppress(KeyError):
                selector.unregister(caller)
            with contextlib.suppress(OSError):
                caller.sendall(status.to_bytes(4, "big", signed=True))
            callers.pop(event.data).close()


def _asked_for(caller: socket.socket) -> tuple[Any, list[int]]:
    """What a caller wants to be, as `_become` takes it, and its standard files."""
    size, files, _, _ = socket.recv_fds(caller, 4, 3)
    with caller.makefile("rb") as stream:
        return marshal.loads(stream.read(int.from_bytes(size, "big"))), files


def _process_of(caller: socket.socket) -> int:
    """Who is at the other end."""
    credentials = struct.Struct("3i")  # process, user, group
    process, _, _ = credentials.unpack(caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))
    return int(process)


def join(process_id: int, *kinds: str) -> None:
    """Move this process, which has one thread, into namespaces of another one: `user`, `net` …

    Raises:
        OSError: that isn't permitted.
    """
    for kind in kinds:
        theirs, ours = (Path(f"/proc/{whose}/ns/{kind}") for whose in (process_id, "self"))
        if theirs.samefile(ours):
            continue
        with theirs.open("rb") as namespace:
            os.setns(namespace)


def _run(*program: Any) -> NoReturn:
    """Become a program, and end as it does."""
    status = 0
    try:
        _become(*program)
    except SystemExit as leave:
        if isinstance(leave.code, str):
            sys.stderr.write(leave.code + "\n")
        status = leave.code if isinstance(leave.code, int) else int(leave.code is not None)
    except BaseException:  # noqa: BLE001 - as Python does it
        traceback.print_exc()
        status = 1
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def _become(python: str, arguments: Sequence[str], folder: str, environment: Mapping[str, str]) -> None:
    """Run a program in this process, as Python does with these arguments."""
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # else a node would die of a peer that is gone
        signal.signal(number, signal.SIG_IGN)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    tempfile.tempdir = None  # it comes from the environment
    is_safe = "PYTHONSAFEPATH" in environment or "-P" in arguments
    arguments = [part for part in arguments if part != "-P"] if arguments[0] == "-P" else list(arguments)
    named = [path for path in environment.get("PYTHONPATH", "").split(os.pathsep) if path]
    sys.path[:] = [*named, *(path for path in sys.path if path not in (*named, *OWN_PATHS))]
    sys.executable, subprocess.Popen = python, _Popen  # type: ignore[misc]
    if arguments[0] == "-u":  # a recipe's fork server, or its runner, which is in the working directory
        del arguments[0]
        sys.path[:0] = [folder] if arguments[0] == "-m" else []
        sys.stdout.reconfigure(write_through=True)
    if arguments[0] == "-m":
        sys.argv = arguments[1:]
        sys.modules.pop(arguments[1], None)  # runpy warns of modules that are there already
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv = arguments
        if not is_safe:
            sys.path.insert(0, os.fspath(Path(arguments[0]).absolute().parent))
        runpy.run_path(arguments[0], run_name="__main__")


class _Popen(subprocess.Popen):  # type: ignore[type-arg]
    """Forks this process where it would start Python anew. With several threads that isn't safe: the server does it."""

    def __init__(self, args: Any, **options: Any) -> None:
        is_isolated = list(args[1:2]) == ["-I"]  # a recipe's supervisor, which needs a real interpreter
        if args[0] == sys.executable and threading.active_count() == 1 and not is_isolated:
            environment = options.get("env") or dict(os.environ)
            program = (args[0], args[1:], options.get("cwd") or ".", environment)
            # It is called in the child, after all else is as it was asked for.
            options["preexec_fn"] = lambda: _run(*program)
        elif args[0] == sys.executable and list(args[3:5]) == ["bflnode.node.cli", "start"]:
            # `start --background` waits for its child's process id, which a program of the server would not have.
            args = [f"{sys.prefix}/bin/python", *args[1:]]
        super().__init__(args, **options)


def main() -> NoReturn:
    """Import what a network's launcher does, and serve at a path until the process ends that has started this one."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    is_released = importlib.util.find_spec("bflnode.fl.runtime") is not None  # the layout up to 0.12.0
    torch_setup, root = ("fl.runtime", "node.cli") if is_released else ("fl.torch_setup", "node.cli.root")
    launcher = importlib.import_module("bflnode.node.workers.launcher")
    importlib.import_module(f"bflnode.{torch_setup}").preload()
    gc.disable()  # until `serve` has frozen the imported objects
    for name in (*launcher.PRELOADED_MODULES, "bflnode.node.daemon"):
        importlib.import_module(name)
    list(importlib.import_module(f"bflnode.{root}").bflnode.commands.values())  # imports every command's module
    serve(sys.argv[1:])


if __name__ == "__main__":
    main()
