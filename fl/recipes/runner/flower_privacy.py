"""Flower's privacy features. Central differential privacy is refused: no server runs here to add its noise.

Secure aggregation is replaced by the task's own.
"""

import ast
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NoReturn

import flwr.client.mod
import flwr.server.strategy
import flwr.serverapp.strategy

from .channel import Failure, Fault, warn

PRIVATE_STRATEGIES = ("DifferentialPrivacy", "DPFedAvg")
"""Prefixes of their class names."""

_SERVER_FILES = ("server.py", "server_app.py")
_SERVER_NAMES = frozenset({"start_server", "start_simulation", "run_simulation", "ServerApp"})
_CLIENT_FILES = ("client.py", "client_app.py")

_STRATEGIES = {
    (name, kind)
    for module in (flwr.server.strategy, flwr.serverapp.strategy)
    for name, kind in vars(module).items()
    if name.startswith(PRIVATE_STRATEGIES)
}


def refusal(name: str, place: str = "on the server") -> Failure:
    """The failure for a strategy's class name."""
    remedy = "add the noise at the clients with LocalDpMod, or remove the strategy and with it the privacy guarantee"
    return Failure(Fault.INTERFACE, f"{name} adds its noise {place}, which does not run here: {remedy}.")


def forbid_private_strategies() -> None:
    """Make their construction fail, however the app goes on to wrap or start them."""

    def refuse(strategy: Any, *_: Any, **__: Any) -> NoReturn:
        raise refusal(type(strategy).__name__)

    for _, kind in _STRATEGIES:
        kind.__init__ = refuse


class SecureAggregationMod:
    """Replaces Flower's mods for SecAgg and SecAgg+; create it before the app is imported.

    The owner has approved an app that hides its updates, so it does not train for a task that would publish them.

    Attributes:
        is_published: whether other members can read the model of the present call.
    """

    def __init__(self) -> None:
        self.is_published = False
        for module in (flwr.client.mod, sys.modules["flwr.client.mod.secure_aggregation"]):
            vars(module).update(secagg_mod=self, secaggplus_mod=self)

    def __call__(self, message: Any, context: Any, call_next: Any) -> Any:
        """Pass a message on unchanged."""
        if self.is_published and message.metadata.message_type.startswith("train"):
            raise Failure(Fault.UNMASKED, "The client uses SecAgg: ask for a task with secure_aggregation = true.")
        return call_next(message, context)


def check_unused_servers(has_server_app: bool) -> None:
    """Read the server code in the recipe's folder that never runs: refuse a private strategy, and warn of the rest.

    Call this after the app's components have been imported.
    """
    imported = {vars(module).get("__file__") for module in list(sys.modules.values()) if hasattr(module, "__dict__")}
    private = {name for name, _ in _STRATEGIES}
    for path in sorted(Path().rglob("*.py")):
        if has_server_app and str(path.absolute()) in imported:
            continue
        names = set(_names_in(path))
        is_server = path.name in _SERVER_FILES or (bool(names & _SERVER_NAMES) and path.name not in _CLIENT_FILES)
        # Beside a ServerApp, another module may hold an option that the run config has switched off.
        if (is_server or not has_server_app) and (found := sorted(names & private)):
            raise refusal(found[0], f"in the server code of {path}")
        if is_server:
            warn(f"the server in {path} does not run: the task's settings decide the rounds and the aggregation")


def _names_in(path: Path) -> Iterable[str]:
    try:
        tree = ast.parse(path.read_bytes())
    except (SyntaxError, ValueError, OSError, RecursionError):  # such a file does not run under Flower either
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute):
            yield node.attr
        elif isinstance(node, ast.alias) and node.asname:
            yield node.name
