"""Finds the hooks that a rule file or a package defines, refuses hidden ones, and records their calls."""

from collections.abc import Callable, Iterator
from functools import wraps
from inspect import isfunction
from typing import Any

from bflnode.fl.support.usage import Used, record

from .mechanism import HOOKS, Mechanism
from .method import FedAvg, MethodError

METHOD_HOOKS = (
    *("start", "train", "work", "personal_model", "general_model", "aggregate"),
    *HOOKS,
    *("false_updates", "contributions", "reputation"),
)
"""The hooks of `Method`, `Mechanism` and `Wang` that a run calls."""

ATTACK_HOOKS = ("send", "forged", "poisoned")

_IS_RECORDED = "_bflnode_records_calls"


def own_classes(kind: type) -> list[type]:
    """A class and its bases, except for bflnode's and Python's."""
    return [base for base in kind.__mro__ if base.__module__.partition(".")[0] not in ("bflnode", "builtins", "abc")]


def own_hooks(kind: type) -> Iterator[tuple[type, str]]:
    """Each function of a method or attack that overrides a hook of its built-in bases, with the class that has it."""
    own = own_classes(kind)
    for hook in (*METHOD_HOOKS, *ATTACK_HOOKS):
        if any(hook in vars(base) for base in kind.__mro__ if base not in own):
            yield from ((base, hook) for base in own if isfunction(vars(base).get(hook)))


def record_calls(kind: type) -> None:
    """Make the own hooks of a class record their calls, also those from other hooks. Doing it again has no effect."""
    for base, hook in own_hooks(kind):
        if not hasattr(function := vars(base)[hook], _IS_RECORDED):
            setattr(base, hook, _recorded(function, f"{base.__name__}.{hook}"))


def expected_calls(kind: type) -> list[str]:
    """The own hooks that a run should call, as `record_calls` names them: those that no subclass overrides."""
    return [f"{base.__name__}.{hook}" for base, hook in own_hooks(kind) if _owners(kind, hook)[0] is base]


def refuse_hidden_hooks(kind: type) -> None:
    """Raise `MethodError` if a built-in base hides a hook of a base that is listed after it."""
    own = own_classes(kind)
    hidden = list(own_hooks(kind))
    if own and issubclass(kind, Mechanism) and kind.cluster is Mechanism.cluster:
        # The default aggregation, without any clustering, would replace that of another built-in method.
        others = [base for base in _owners(kind, "aggregate")[:-1] if not issubclass(base, Mechanism)]
        hidden += [(base, "aggregate") for base in others if base is not FedAvg]
    for base, hook in hidden:
        owners = _owners(kind, hook)
        first = next(owner for owner in owners if owner is base or owner in own or not _delegates(owner, hook))
        if first is not base and first not in own:
            child = next(one for one in reversed(own) if issubclass(one, base) and issubclass(one, first))
            order = sorted(child.__bases__, key=lambda parent: not issubclass(parent, base))
            raise MethodError(
                f"class {child.__name__} would never call `{hook}` of {base.__name__}, which {first.__name__} hides: "
                f"write `class {child.__name__}({', '.join(parent.__name__ for parent in order)})`, or choose one in "
                f"its body, as in `{hook} = {base.__name__}.{hook}`"
            )


def _owners(kind: type, hook: str) -> list[type]:
    return [base for base in kind.__mro__ if hook in vars(base)]


def _delegates(owner: type, hook: str) -> bool:
    """Whether a built-in hook always continues with the next base's. Those of `elect` do so only as a last resort."""
    return hook != "elect" and "super" in vars(owner)[hook].__code__.co_names


def _recorded(function: Callable[..., Any], name: str) -> Callable[..., Any]:
    @wraps(function)
    def hook(*arguments: Any, **keywords: Any) -> Any:
        record(Used.HOOK, name)
        return function(*arguments, **keywords)

    setattr(hook, _IS_RECORDED, True)
    return hook
