"""The state of the user's process that a recipe does not contain: changed variables, and patched libraries.

A trial's changes to variables are undone, since they would give a repeated call another recipe and task.
"""

import copy
import dis
import inspect
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from .recipe_values import is_a, is_array, is_equal
from .source_lookup import function_definition, is_installed, library_path, plain_function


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


def library_patches() -> list[str]:
    """The attributes of third-party modules and classes that now hold a function of the user, by their full names."""
    is_library = cache(is_installed)
    folders = tuple(f"{one}/" for one in map(Path, sys.path) if any(one.glob("*.dist-info")))

    def is_own(member: Any) -> bool:
        found = member.__func__ if type(member) in (staticmethod, classmethod) else member
        if type(found) is not FunctionType or is_library(str(found.__globals__.get("__name__")).partition(".")[0]):
            return False
        # Libraries also generate functions without a module. Those have a library's file, or no source.
        return not found.__code__.co_filename.startswith(folders) and function_definition(found) is not None

    patches = []
    for name, module in list(sys.modules.items()):
        package = name.partition(".")[0]
        if package == "bflnode" or package in sys.stdlib_module_names or not issubclass(type(module), ModuleType):
            continue
        members = dict(vars(module)) if is_library(package) else {}
        for key, value in list(members.items()):
            if issubclass(type(value), type) and vars(value).get("__module__") == name:
                members |= {f"{key}.{attribute}": one for attribute, one in vars(value).items()}
        patches += [f"{name}.{key}" for key, value in members.items() if is_own(value)]
    return sorted(patches)
