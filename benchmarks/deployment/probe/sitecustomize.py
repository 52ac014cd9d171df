"""Records when Flower's processes start, and when they sleep between two polls. Loaded through `PYTHONPATH`.

Each event is a line of JSON in the file `PROBE_EVENTS`. If `PROBE_MAX_SLEEP_S` is set, no poll sleeps longer.
"""

import json
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

POLLING_MODULES = {
    "flwr.superlink.grid.http_grid",  # the ServerApp asks for replies every 3 s
    "flwr.supernode.start_client_internal",  # a SuperNode asks for messages every 3 s, and for the reply every 0.5 s
    "flwr.supercore.superexec.run_superexec",  # a SuperExec asks for a process to start every second
    "flwr.supercore.inflatable.inflatable_utils",  # back-off from 1 s while a part of a message is not uploaded yet
}
"""Those of flwr 1.42 that sleep on a message's path."""

MAX_SLEEP_S = float(os.environ.get("PROBE_MAX_SLEEP_S", "inf"))

_sleep, _wait = time.sleep, threading.Event.wait


def _record(kind: str, start: float) -> None:
    event = {"kind": kind, "program": Path(sys.orig_argv[1]).name, "site": int(os.environ["PROBE_SITE"])}
    with Path(os.environ["PROBE_EVENTS"]).open("a") as file:
        file.write(json.dumps(event | {"process": os.getpid(), "start": start, "end": time.time()}) + "\n")


def _paused(pause: Callable[[Any], Any], seconds: float | None) -> Any:
    if seconds is None or sys._getframe(2).f_globals.get("__name__") not in POLLING_MODULES:
        return pause(seconds)
    start = time.time()
    try:
        return pause(min(seconds, MAX_SLEEP_S))
    finally:
        _record("sleep", start)


time.sleep = lambda seconds: _paused(_sleep, seconds)
threading.Event.wait = lambda self, timeout=None: _paused(lambda seconds: _wait(self, seconds), timeout)
_record("start", time.time())
