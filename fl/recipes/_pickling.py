"""Makes the objects of an imported recipe picklable, as `torch.save` needs.

Pickle stores a class by its module's name, but Python has forgotten a recipe's modules. So a pickle gets the recipe's
files, and imports them when it is loaded. Like every pickle, it then runs code.
"""

import copyreg
import importlib
import pickle
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, Self, SupportsIndex, TypeVar, cast

from .carried_code import temporary_folder

Import = Callable[[Path, str], AbstractContextManager[ModuleType]]
"""`in_process.imported_recipe`, which imports this module."""

Value = TypeVar("Value")

_SOURCE = "__bflnode_recipe__"
"""The global variable of a recipe's module that holds its `Source`."""


class Source:
    """A recipe's files and the modules of one import. Pickle stores it once, however many objects refer to it."""

    def __init__(
        self,
        importer: Import,
        files: Mapping[str, bytes],
        digest: str,
        modules: Mapping[str, ModuleType],
        data_files: str,
    ) -> None:
        """Mark the modules, and let their classes' instances be pickled, unless the recipe has `data_files`."""
        self._data_files = data_files
        self._arguments, self.modules = (importer, files, digest), dict(modules)
        for module in modules.values():
            setattr(module, _SOURCE, self)
            for kind in _classes(module, module.__name__):
                if kind.__reduce_ex__ is object.__reduce_ex__:
                    kind.__reduce_ex__ = _reducer(self)

    def find(self, module: str, name: str) -> Any:
        """A class or function by its qualified name; None if it has none, as a lambda."""
        found: Any = self.modules.get(module)
        for part in name.split("."):
            found = getattr(found, part, None)
        return found

    def __deepcopy__(self, _memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        if self._data_files:
            raise pickle.PicklingError(
                f"the pickle would contain files of the recipe that may hold data ({self._data_files}): save the "
                "model's state_dict instead"
            )
        return _imported, (*self._arguments, tuple(self.modules))


class _Named:
    """Stands for a recipe's function."""

    def __init__(self, source: Source, original: Any) -> None:
        self._source, self.__wrapped__ = source, original

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return self.__wrapped__(*arguments, **named)

    def __reduce__(self) -> tuple[Any, ...]:
        return _found, (self._source, self.__wrapped__.__module__, self.__wrapped__.__qualname__)


class _Attribute(_Named):
    """Stands for a function in an object's state. A deep copy of that object gets the function itself."""

    def __deepcopy__(self, _memo: object) -> Any:
        return self.__wrapped__


def picklable(value: Value, stand_in: type[_Named] = _Named) -> Value:
    """A picklable stand-in for a recipe's top-level function; any other value as it is."""
    source = value.__globals__.get(_SOURCE) if isinstance(value, FunctionType) else None
    return cast(Value, stand_in(source, value)) if source is not None and _is_named(source, value) else value


def _is_named(source: Source, value: Any) -> bool:
    return source.find(value.__module__, value.__qualname__) is value


def _classes(owner: object, module: str, prefix: str = "") -> Iterator[Any]:
    for name, one in list(vars(owner).items()):
        if isinstance(one, type) and (one.__module__, one.__qualname__) == (module, prefix + name):
            yield one
            yield from _classes(one, module, f"{one.__qualname__}.")


def _reducer(source: Source) -> Callable[[Any, SupportsIndex], Any]:
    def reduce(instance: Any, protocol: SupportsIndex) -> Any:
        reduced: Any = object.__reduce_ex__(instance, max(2, int(protocol)))
        kind = type(instance)
        if reduced[0] is not copyreg.__newobj__ or not _is_named(source, kind):  # type: ignore[attr-defined]
            return reduced
        _, (_, *arguments), state, *items = reduced
        if isinstance(state, dict):  # such as `self.activation = swish`
            state = {name: picklable(value, _Attribute) for name, value in state.items()}
        return _new, (source, kind.__module__, kind.__qualname__, *arguments), state, *items

    return reduce


def _new(source: Source, module: str, name: str, *arguments: Any) -> Any:
    kind = source.find(module, name)
    return kind.__new__(kind, *arguments)


def _found(source: Source, module: str, name: str) -> Any:
    return picklable(source.find(module, name))


def _imported(importer: Import, files: Mapping[str, bytes], digest: str, modules: tuple[str, ...]) -> Source:
    with temporary_folder(files) as folder, importer(folder, digest) as code:
        for name in modules:
            importlib.import_module(name)
    return cast(Source, getattr(code, _SOURCE))
