"""The identity of a call of `Node.train`."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.config.home import Home, expanded
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.reader import open_reader
from bflnode.node.studies.own_code import CODE_KEYS
from bflnode.node.tasks.task_file import Training

from .call import Call
from .identity import request_identity, with_contents


def with_identity(
    call: Call, home: Home, model: str | Callable[[], Any] | None, given: Mapping[str, Any], table: Mapping[str, Any]
) -> Call:
    """The call with its `identity` and `dataset`.

    Args:
        call: from `training_call`.
        home: the caller's.
        model: the first argument.
        given: the keyword arguments.
        table: from `training_settings`. It has the recipe for code that was given as objects.
    """
    settings = {
        f"training.{key}" if key in Training.model_fields else key: value
        for key, value in given.items()
        if key not in (*CODE_KEYS, "sandbox_read")
    }
    if model is not None:
        settings |= {"architecture": model} if isinstance(model, str) else {"recipe": table["recipe"]}
    if call.data:
        settings["data"] = call.data
    if initial := settings.get("initial"):
        settings["initial"] = _initial_source(home, str(initial))
    defines_inputs = bool(settings.keys() & {"schema", "encoder"}) or "/" in str(settings.get("architecture"))
    dataset = "" if defines_inputs else _dataset_digest(home, call.data, table)
    return replace(call, identity=request_identity(with_contents(settings, Path())), dataset=dataset)


def _initial_source(home: Home, initial: str) -> str:
    """A file, or the id of a task: its name may come to mean another task, as a file may get other content."""
    if not expanded(initial).is_file():
        with open_reader(home) as reader, suppress(InspectionError, RpcError):  # drafting reports a wrong reference
            return reader.task(reference=initial)["id"]
    return initial


def _dataset_digest(home: Home, name: str, table: Mapping[str, Any]) -> str:
    if "schema" in table:
        return request_identity(with_contents({"schema": table["schema"]}, Path()))
    store = DatasetStore.of(home)
    if len(names := [name] if name else store.names()) != 1:
        return ""
    known = summary(store.path(names[0]))
    return request_identity({"input_shape": known.input_shape, "classes": known.class_names})
