"""Loads unchanged Flower code: an app's components and run config from pyproject.toml, or a client script."""

import importlib
import importlib.util
import json
import os
import shlex
import shutil
import sys
from functools import reduce
from pathlib import Path
from typing import Any, NoReturn

from flwr.client import Client, NumPyClient
from flwr.clientapp import ClientApp

from .channel import Failure, Fault


class Intercepted(BaseException):
    """Stops Flower code where it would use the network. Not an `Exception`, which that code might catch."""


def app_settings() -> tuple[dict[str, str], dict[str, Any]]:
    """The component references and the run config, whose nested keys are joined by dots."""
    path = Path("pyproject.toml")
    content = path.read_bytes() if path.is_file() else b""
    toml = importlib.import_module("tomli" if importlib.util.find_spec("tomli") else "tomllib")  # tomli reads TOML 1.1
    document = toml.loads(content.decode(json.detect_encoding(content)))  # `text_file` is not importable here
    app = document.get("tool", {}).get("flwr", {}).get("app", {})
    return app.get("components", {}), _flattened(app.get("config", {}))


def component(reference: str) -> Any:
    """The object `module:attribute`, which must be among the approved files."""
    name, _, attributes = reference.partition(":")
    module = importlib.import_module(name)
    if not Path(module.__file__ or "").is_relative_to(Path.cwd()):
        raise Failure(Fault.INTERFACE, f"{name} is imported from {module.__file__}, outside the recipe's folder.")
    return reduce(getattr, attributes.split("."), module)


class RepeatableServer:
    """A ServerApp that can run again. Flower runs it once, so it may refuse to overwrite its own output folder."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._created: set[Path] = set()

    def __call__(self, grid: Any, context: Any) -> None:
        """Run it, after deleting what its last run created in this process's private copy of the recipe."""
        for path in self._created:
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path, ignore_errors=True)
            else:
                path.unlink(missing_ok=True)
        folder = Path.cwd()
        before = set(folder.rglob("*"))
        try:
            self._app(grid, context)
        finally:
            self._created = set(folder.rglob("*")) - before


def script_app(node_config: dict[str, Any]) -> Any:
    """Run client_app.py or client.py up to the point where it would connect, and return its client as a ClientApp."""
    path = next((path for path in map(Path, ("client_app.py", "client.py")) if path.is_file()), None)
    if path is None:
        raise Failure(Fault.INTERFACE, "pyproject.toml names no clientapp, and there is no client.py or recipe.py.")
    os.environ["RECIPE_DATA"] = node_config["data-path"]
    sys.argv = [path.name, *shlex.split(str(node_config.get("args", "")))]
    names = _run_script(path.absolute())
    for value in names.values():
        if isinstance(value, ClientApp):
            return value
    if names.get("client_fn"):
        return ClientApp(client_fn=names["client_fn"])
    clients = [value for value in names.values() if isinstance(value, (Client, NumPyClient))] or [
        value()
        for value in names.values()
        if isinstance(value, type) and issubclass(value, (Client, NumPyClient)) and value.__module__ == "__main__"
    ]
    if len(clients) != 1:
        raise Failure(Fault.INTERFACE, f"{path} must define a ClientApp, a client_fn, or exactly one NumPyClient.")
    return ClientApp(client_fn=lambda _context: clients[0].to_client())


def _run_script(path: Path) -> dict[str, Any]:
    """The arguments of the script's call of `start_client`, or else its globals."""

    def intercept(**arguments: Any) -> NoReturn:
        raise Intercepted(arguments)

    spec = importlib.util.spec_from_file_location("__main__", path)
    assert spec is not None, "the path ends in .py"
    assert spec.loader is not None, "the path ends in .py"
    module = importlib.util.module_from_spec(spec)
    vars(sys.modules["flwr.client"]).update(start_client=intercept, start_numpy_client=intercept)
    try:
        spec.loader.exec_module(module)
    except Intercepted as call:
        return dict(call.args[0])
    return vars(module)


def _flattened(table: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for key, value in table.items():
        flat |= _flattened(value, f"{prefix}{key}.") if isinstance(value, dict) else {prefix + key: value}
    return flat
