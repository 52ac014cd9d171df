"""Lets the methods and attacks of a rule file travel to workers, also if pickle cannot find their parts by name."""

import copyreg
import sys
from collections.abc import Collection
from dataclasses import fields
from functools import cache, lru_cache
from multiprocessing.reduction import ForkingPickler
from types import ModuleType
from typing import Any


def send_by_variable(module: ModuleType, variable: str) -> None:
    """Pickle the instances of a class for forked workers, which have its module, without their default settings.

    So the class may come from a factory, and a default may be a lambda.
    """

    def reduced(rule: Any) -> tuple[Any, ...]:
        defaults = _defaults(type(rule))
        values = {
            setting.name: value
            for setting in fields(rule)
            if hasattr(rule, setting.name) and (value := getattr(rule, setting.name)) is not defaults[setting.name]
        }
        others = {key: value for key, value in getattr(rule, "__dict__", {}).items() if key not in defaults}
        return _rebuilt, (module.__name__, variable, values | others)

    ForkingPickler.register(vars(module)[variable], reduced)


def send_cached_functions_by_value(modules: Collection[ModuleType]) -> None:
    """Make cloudpickle send these modules' `functools.cache` functions like their other ones, with empty caches."""
    names = {module.__name__ for module in modules}

    def reduced(function: Any) -> Any:
        if function.__module__ not in names:
            return function.__qualname__
        return _cached, (function.__wrapped__, function.cache_parameters())

    copyreg.pickle(type(cache(len)), reduced)


def _defaults(kind: type) -> dict[str, object]:
    return {setting.name: setting.default for setting in fields(kind)}


def _rebuilt(module: str, variable: str, values: dict[str, object]) -> object:
    kind = vars(sys.modules[module])[variable]
    rule = object.__new__(kind)
    for name, value in (_defaults(kind) | values).items():
        object.__setattr__(rule, name, value)
    return rule


def _cached(function: Any, parameters: dict[str, Any]) -> Any:
    return lru_cache(**parameters)(function)
