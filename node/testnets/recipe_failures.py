"""Shows a recipe's failures and warnings in `testnet run`, and ends a run that could only wait for its deadlines."""

import logging
from collections.abc import Sequence
from pathlib import Path

from bflnode.fl.recipes.declaration import logged_alerts
from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.log_reading import LOG_TAIL_LINES
from bflnode.node.queries.reader import client_at, open_reader
from bflnode.storage.home_lock import running_pid

from .folder import Testnet
from .processes import NodeStatus, TestnetError

_log = logging.getLogger(__name__)

_RECIPE_ERRORS = ("JobError", "RecipeUnusableError")
"""The `error_type` of a duty whose recipe has failed in training, or before registration."""


class RecipeFailures:
    """Watches the nodes of a testnet whose task has a recipe."""

    def __init__(self, testnet: Testnet) -> None:
        self._testnet = testnet
        self._task = testnet.homes[0].load_genesis().tasks[0].specification
        self._shown: set[tuple[str, str]] = set()
        self._alerts: set[str] = set()
        self._read_bytes: dict[Path, int] = {}

    def check(self, statuses: Sequence[NodeStatus]) -> None:
        """Log each new failure with the recipe's traceback, since the testnet's folder may be temporary.

        Raises:
            TestnetError: too few nodes are left to complete the round.
        """
        for node in statuses:
            self._show_alerts(node.name)
        failures = [(node.name, reason) for node in statuses if (reason := _training_obstacle(node))]
        if failures and len(statuses) - len(failures) < self._task.clients_min:
            name, reason = failures[0]
            raise TestnetError(
                f"{len(failures)} of {len(statuses)} nodes cannot train, and a round needs {self._task.clients_min} "
                f"({name}: {reason}): correct the recipe, and try it with `bflnode recipe check`",
                self._output(name),
            )
        for name, reason in sorted(set(failures) - self._shown):
            self._shown.add((name, reason))
            _log.warning("%s", "\n  | ".join([f"{name}: {reason}", *self._output(name)]))

    def _show_alerts(self, name: str) -> None:
        """Log each warning once, for the first node that has it."""
        for log in self._logs(name):
            if (size_bytes := log.stat().st_size) == self._read_bytes.get(log):
                continue
            self._read_bytes[log] = size_bytes
            for text in logged_alerts(log):
                if text not in self._alerts:
                    self._alerts.add(text)
                    _log.warning("Warning from %s: %s.", name, text)

    def _logs(self, name: str) -> list[Path]:
        return list(RecipeStore(self._testnet.home(name)).place(self._task.architecture).glob("logs/*.log"))

    def _output(self, name: str) -> list[str]:
        return _last_lines(self._logs(name))


def training_failure(home: Home, task: str) -> str:
    """The reason why a node cannot train a published task, followed by its recipe's output; empty if it can."""
    if running_pid(home.root) is None:
        return f"its node has stopped: see {home.log_file}"
    try:
        with open_reader(home) as reader:
            duties, found = reader.health().get("duties", ()), reader.task(reference=task)
    except UnreachableError, RpcError:
        return ""
    failing = {(one["duty"], one["task"], one["round"]) for one in duties if one["error_type"] in _RECIPE_ERRORS}
    if failing.isdisjoint({("Train", task, found["round"]), ("Register", task, 0)}):
        return ""
    lines = [found["obstacle"] or f"see {home.log_file}"]
    if found["needs_code_approval"]:
        lines += _last_lines(list(RecipeStore(home).place(found["architecture"]).glob(f"logs/{task[:32]}-*.log")))
    return "\n  | ".join(lines)


def _last_lines(logs: Sequence[Path]) -> list[str]:
    return [line for log in logs for line in log.read_text("utf-8", "replace").splitlines()[-LOG_TAIL_LINES:]]


def _training_obstacle(node: NodeStatus) -> str:
    if node.rpc is None or node.status is None or node.status["phase"] not in ("commit", "idle"):
        return ""
    try:
        with client_at(Home(node.home), node.rpc) as client:
            failing = {(one["duty"], one["round"], one["error_type"]) for one in client.health().get("duties", ())}
            has_failed = failing & {("Train", node.status["round"], "JobError"), ("Register", 0, "RecipeUnusableError")}
            return client.tasks()[0]["obstacle"] if has_failed else ""
    except UnreachableError, RpcError:
        return ""
