"""A fork server for recipes outside the sandbox: `python -u fork_server.py` imports torch once for all of them.

It is a new interpreter with a recipe's environment, so its forks hold nothing of a node, and have a recipe's hash seed
and allocator. It computes nothing, and so never initialises CUDA. It imports nothing of bflnode.

```
caller --request; channel, log, reply socket--> server --fork--> supervisor --fork--> runner
       <----------- process id, and later the exit status -----------'
```

Requests are JSON packets on standard input, and the server exits when that closes. A supervisor outlives the server. It
ends its recipe on SIGTERM, or when the caller's end of the reply socket closes.
"""

import gc
import importlib
import json
import os
import pkgutil
import resource
import runpy
import select
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

MAX_REQUEST_BYTES = 2**18
"""More than a socket sends as one packet."""

_FILES = 3
"""The channel, the log and the reply socket."""


def inherited_limits() -> dict[str, Any]:
    """The limits and priorities that a child of this thread would inherit."""
    kinds = {value for name, value in vars(resource).items() if name.startswith("RLIMIT_")}
    status = Path("/proc/self/status").read_text(errors="replace")
    return {
        "resources": [(kind, resource.getrlimit(kind)) for kind in sorted(kinds)],
        "umask": int(status.partition("Umask:")[2].split()[0], 8),
        "cores": sorted(os.sched_getaffinity(0)),
        "niceness": os.getpriority(os.PRIO_PROCESS, 0),
        "policy": os.sched_getscheduler(0),
    }


def _adopt(limits: dict[str, Any]) -> None:
    """Take over `inherited_limits`; raises `OSError` or `ValueError` if that needs privileges."""
    for kind, values in limits["resources"]:
        resource.setrlimit(kind, values)
    os.umask(limits["umask"])
    os.sched_setaffinity(0, limits["cores"])
    os.setpriority(os.PRIO_PROCESS, 0, limits["niceness"])
    os.sched_setscheduler(0, limits["policy"], os.sched_param(0))


def _reap(*_: object) -> None:
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _serve() -> tuple[bytes, list[int]]:
    """Fork for each request. Returns only in a fork, with its request and descriptors."""
    signal.signal(signal.SIGCHLD, _reap)
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            packet, files, _, _ = socket.recv_fds(requests, MAX_REQUEST_BYTES, _FILES)
            if not packet:
                os._exit(0)
            with suppress(OSError):  # the caller finds its reply socket closed
                if os.fork() == 0:
                    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                    return packet, files
            for file in files:
                os.close(file)


def _fork_runner(request: dict[str, Any], files: list[int], supervisor: dict[str, Any]) -> None:
    """Become a recipe's supervisor. Returns only in its child."""
    channel, log, reply_file = files
    with socket.socket(fileno=reply_file) as reply:
        os.setsid()
        _adopt(request["limits"])
        os.chdir(request["work"])
        os.environ.update(request["variables"])
        for source, target in ((channel, 0), (log, 1), (log, 2)):
            os.dup2(source, target)
        os.close(channel)
        os.close(log)
        supervisor["prepare"]()
        if (child := os.fork()) == 0:
            os.setpgid(0, 0)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            return
        with suppress(OSError):
            reply.send(b"%d" % os.getpid())
        caller = select.poll()
        caller.register(reply, select.POLLIN)
        status = supervisor["supervise"](child, lambda: not caller.poll(0), request["work"])
        with suppress(OSError):
            reply.send(b"%d" % status)
        os._exit(0)


def main() -> None:
    """Import torch and serve; in each fork, run the requested module as `python -u -m` would."""
    supervisor = runpy.run_path(str(Path(__file__).with_name("supervisor.py")))
    del sys.path[0]  # this file's folder
    gc.disable()
    importlib.import_module("torch")
    gc.freeze()  # a collection in a fork would copy every page that it visits
    gc.enable()
    packet, files = _serve()
    request = json.loads(packet)
    _fork_runner(request, files, supervisor)
    if any(module.name in sys.modules for module in pkgutil.iter_modules(["recipe", "recipe/src"])):
        os.execv(sys.executable, [sys.executable, "-u", "-m", *request["arguments"]])  # the recipe's module must win
    sys.path.insert(0, request["work"])
    sys.argv = request["arguments"]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
