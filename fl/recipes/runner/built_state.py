"""Returns a torch module to its state after `build_model`, so that a site scores what a model file would give.

A model may cache a result behind a flag, which `load_state_dict` does not clear. The module is reset in place, because
building it again would reload a frozen base, and would not help if `build_model` returns the same object. A recipe may
also keep an optimiser or a trainer that refers to it.
"""

import sys
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from operator import is_
from types import CellType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

import numpy as np

from .local_tensors import is_dense

MAX_COPIED_VALUES = 2**20
"""A larger buffer in the `state_dict` is not copied: it may be a quantised layer of the base model."""

_TENSOR_HOOKS = ("_backward_hooks", "_post_accumulate_grad_hooks")


class BuiltState:
    """A module's attributes, hooks and buffers, with the objects that they refer to.

    It omits the values of parameters, and objects that global variables hold, except for layers and tensors.
    """

    def __init__(self, module: Any, exchanged: Collection[str]) -> None:
        """Record a newly built module. The `exchanged` tensors are loaded before each call, so they need no copy."""
        self._torch = torch = sys.modules["torch"]
        self._resets: list[Callable[[], object]] = []
        self._uncopied = {
            id(tensor)
            for name, tensor in module.state_dict(keep_vars=True).items()
            if is_dense(tensor) and (name in exchanged or tensor.numel() > MAX_COPIED_VALUES)
        }
        global_ids = _global_ids()
        seen: dict[int, object] = {}
        pending = [module]
        while pending:
            value = pending.pop()
            is_global = id(value) in global_ids and not issubclass(type(value), (torch.nn.Module, torch.Tensor))
            if id(value) not in seen and not is_global:
                seen[id(value)] = value
                pending.extend(self._record(value))

    def restore(self) -> None:
        """Undo all changes since the record."""
        for reset in self._resets:
            reset()

    def _record(self, value: Any) -> Iterable[Any]:
        """Record one object, and return those that it refers to."""
        kind = type(value)
        if issubclass(kind, (dict, list, set, deque)):
            self._resets.append(partial(_refill, value, _contents(value)))
            return value.values() if isinstance(value, dict) else value
        if issubclass(kind, tuple):
            return tuple(value)
        if kind is np.ndarray and value.flags.writeable:
            self._resets.append(partial(np.copyto, value, value.copy()))
        elif issubclass(kind, self._torch.Tensor):
            self._record_tensor(value)
        elif kind is CellType:
            with suppress(ValueError):  # the variable has no value yet
                self._resets.append(partial(setattr, value, "cell_contents", value.cell_contents))
                return [value.cell_contents]
        elif kind is FunctionType and not _is_runtime(value.__module__):
            return value.__closure__ or ()
        elif kind is MethodType:
            return [value.__self__]
        elif kind is partial:
            return [value.func, value.args, value.keywords]
        if issubclass(kind, self._torch.nn.Module):
            methods = (method for base in kind.__mro__ for method in vars(base).values())
            self._resets += [method.cache_clear for method in methods if hasattr(type(method), "cache_clear")]
        elif issubclass(kind, (type, ModuleType)) or (_is_runtime(kind.__module__) and kind is not SimpleNamespace):
            return ()
        return [getattr(value, "__dict__", None)]

    def _record_tensor(self, tensor: Any) -> None:
        for name in _TENSOR_HOOKS:
            self._resets.append(partial(_reset_hooks, tensor, name, _contents(getattr(tensor, name, None) or {})))
        if isinstance(tensor, self._torch.nn.Parameter):
            self._resets.append(partial(tensor.requires_grad_, tensor.requires_grad))
        elif is_dense(tensor) and tensor.is_leaf and id(tensor) not in self._uncopied:
            self._resets.append(partial(_reset_values, tensor, tensor.data, tensor.data.clone()))


def _global_ids() -> set[int]:
    """The ids of all global variables' values. `vars` would make a lazy module import itself."""
    modules = [module for module in list(sys.modules.values()) if issubclass(type(module), ModuleType)]
    return {id(value) for module in modules for value in list(object.__getattribute__(module, "__dict__").values())}


def _is_runtime(module_name: object) -> bool:
    """Whether a Python module's objects, such as loggers, threads and compilers, are no part of a model."""
    name = str(module_name)
    return name.partition(".")[0] in sys.stdlib_module_names or name.startswith("torch._")


def _contents(container: Any) -> list[Any]:
    """The items, or a dict's keys and values in turn."""
    return [part for item in container.items() for part in item] if isinstance(container, dict) else list(container)


def _refill(container: Any, contents: list[Any]) -> None:
    current = _contents(container)
    if len(current) == len(contents) and all(map(is_, current, contents)):
        return
    container.clear()
    if isinstance(container, dict):
        container.update(dict(zip(contents[::2], contents[1::2], strict=True)))
    elif isinstance(container, set):
        container.update(contents)
    else:
        container.extend(contents)


def _reset_hooks(tensor: Any, name: str, contents: list[Any]) -> None:
    if (hooks := getattr(tensor, name, None)) is not None:
        _refill(hooks, contents)


def _reset_values(tensor: Any, memory: Any, values: Any) -> None:
    tensor.data = memory
    if not memory.equal(values):  # an expanded tensor cannot be written to
        memory.copy_(values)
