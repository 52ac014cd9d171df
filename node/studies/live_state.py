"""Undoes a trial's changes to the user's variables, which would give a repeated call another recipe and task."""

import copy
import dis
import inspect
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import Any

from .recipe_values import is_a, is_array, is_equal
from .source_lookup import library_path, plain_function


@contextmanager
def preserved(objects: Iterable[Any]) -> Iterator[None]:
    """Afterwards, restore these objects' items and attributes, and the globals that these functions assign."""
    with ExitStack() as undo:
        for value in objects:
            if isinstance(value, ModuleType) or library_path(value):
                continue
            if inspect.isclass(value):
                undo.callback(_restore_class, value, dict(vars(value)))
                for member in vars(value).values():
                    _preserve_globals(member, undo)
            elif inspect.isroutine(value):
                _preserve_globals(value, undo)
            elif is_array(value):
                array = value.detach() if is_a(value, "torch.Tensor") else value
                undo.callback(_restore, array, copy.deepcopy(array))
            else:
                contents = value if type(value) in (list, dict, set) else getattr(value, "__dict__", {})
                undo.callback(_restore, contents, contents.copy())
        yield


def _preserve_globals(member: object, undo: ExitStack) -> None:
    if function := plain_function(member):
        assigned = {one.argval for one in dis.get_instructions(function) if one.opname == "STORE_GLOBAL"}
        scope = function.__globals__
        undo.callback(scope.update, {name: scope[name] for name in assigned & scope.keys()})


def _restore_class(kind: type, members: dict[str, object]) -> None:
    for name, member in members.items():
        if vars(kind).get(name) is not member:
            setattr(kind, name, member)


def _restore(contents: Any, saved: Any) -> None:
    if is_equal(contents, saved):
        return
    if isinstance(contents, dict | set):
        contents.clear()
        contents.update(saved)
    else:
        contents[slice(None) if isinstance(contents, list) else ...] = saved
