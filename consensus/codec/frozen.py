"""Fast construction of frozen dataclasses, and `replace` on top of it.

The `__init__` of a frozen dataclass calls `object.__setattr__` for each field, and `dataclasses.replace` inspects the
fields on every call. Executing a block is mostly making changed copies of records, so this took an eighth of a replay.
Here the fields are assigned on a mutable subclass with the same layout, and the instance then gets its real class.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from operator import attrgetter
from typing import TYPE_CHECKING, Any

__all__ = ["compiled", "constructor", "field_getter", "replace"]


@cache
def constructor(kind: Any) -> Callable[[Sequence[Any]], Any]:
    """A function that makes an instance of a frozen dataclass from the values of all its fields, in order."""
    if not _only_assigns(kind):
        return lambda values: kind(*values)
    members = {"__slots__": (), "__setattr__": object.__setattr__, "__delattr__": object.__delattr__}
    targets = ", ".join(f"draft.{name}" for name in _names(kind))
    lines = ["draft = new(Draft)", f"[{targets}] = content", "draft.__class__ = kind", "return draft"]
    return compiled(lines, {"new": object.__new__, "Draft": type(kind.__name__, (kind,), members), "kind": kind})


def compiled(lines: Sequence[str], names: Mapping[str, Any]) -> Callable[[Any], Any]:
    """The function of `content` with these lines and global names. The lines must come from class definitions alone."""
    scope = dict(names)
    exec("\n    ".join(["def generated(content):", *lines]), scope)  # noqa: S102 (as dataclasses make their methods)
    function: Callable[[Any], Any] = scope["generated"]
    return function


def field_getter(kind: Any) -> Callable[[Any], tuple[Any, ...]]:
    """A function that gives the values of all fields of a dataclass's instance, in order."""
    names = _names(kind)
    return attrgetter(*names) if len(names) > 1 else lambda instance: tuple(getattr(instance, name) for name in names)


if TYPE_CHECKING:  # mypy checks the names and types of the changes only for the original
    from dataclasses import replace
else:

    def replace(instance: Any, /, **changes: Any) -> Any:
        """A copy with some fields changed, like `dataclasses.replace`."""
        return _replacer(type(instance))(instance, changes)


@cache
def _replacer(kind: Any) -> Callable[[Any, dict[str, Any]], Any]:
    if not _only_assigns(kind):
        return lambda instance, changes: dataclasses.replace(instance, **changes)
    positions = {name: position for position, name in enumerate(_names(kind))}
    values_of, construct = field_getter(kind), constructor(kind)

    def replaced(instance: Any, changes: dict[str, Any]) -> Any:
        values = list(values_of(instance))
        for name, value in changes.items():
            if name not in positions:
                raise TypeError(f"{kind.__name__} has no field {name!r}")
            values[positions[name]] = value
        return construct(values)

    return replaced


def _names(kind: Any) -> list[str]:
    return [field.name for field in dataclasses.fields(kind)]


def _only_assigns(kind: Any) -> bool:
    """Whether the `__init__` of a dataclass takes every field, and does nothing else."""
    return not hasattr(kind, "__post_init__") and all(field.init for field in dataclasses.fields(kind))
