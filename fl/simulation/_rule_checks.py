"""Finds the functions of a rule file that nothing calls, which are usually misspelt hooks."""

import ast
import sys
from collections.abc import Iterable
from contextlib import suppress
from inspect import isfunction
from types import ModuleType

from .attacks import Attack

_MENTIONED = "__bflnode_mentioned__"


def note_mentions(modules: Iterable[ModuleType], sources: Iterable[bytes]) -> None:
    """Store with a rule file's modules the names that its code uses, also as strings for `getattr`."""
    nodes: list[ast.AST] = []
    for source in sources:
        with suppress(SyntaxError, ValueError):  # a file of a package that was not imported
            nodes += ast.walk(ast.parse(source))
    names = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    names |= {node.id for node in nodes if isinstance(node, ast.Name)}
    names |= {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    for module in modules:
        setattr(module, _MENTIONED, frozenset(names))


def uncalled_functions(kind: type) -> list[str]:
    """The public functions of a rule file's class that are no hooks and are never mentioned, as `Class.function`.

    A function that is named like one of its hooks, but stands outside any class, is listed by its name alone.
    """
    from bflnode.fl.methods._own_hooks import ATTACK_HOOKS, METHOD_HOOKS

    namespace = vars(sys.modules[kind.__module__]) if kind.__module__ in sys.modules else {}
    if (mentioned := namespace.get(_MENTIONED)) is None:
        return []
    own = [base for base in kind.__mro__ if hasattr(sys.modules.get(base.__module__), _MENTIONED)]
    known = mentioned.union(*(vars(base) for base in kind.__mro__ if base not in own))
    found = [
        f"{base.__name__}.{name}"
        for base in own
        for name, value in vars(base).items()
        if isfunction(getattr(value, "__func__", value)) and not name.startswith("_") and name not in known
    ]
    hooks = (hook for hook in (*METHOD_HOOKS, *ATTACK_HOOKS) if hasattr(kind, hook) and hook not in mentioned)
    return found + [hook for hook in hooks if getattr(namespace.get(hook), "__module__", "") == kind.__module__]


def meant_to_run(kind: type) -> list[str]:
    """The own functions of a method or attack whose absence from a run's record deserves a warning."""
    from bflnode.fl.methods._own_hooks import expected_calls

    # An attack's hooks rest while no attacker is sampled, and `start` ran before any checkpoint that a run resumes.
    hooks = [] if issubclass(kind, Attack) else [name for name in expected_calls(kind) if not name.endswith(".start")]
    return [*hooks, *uncalled_functions(kind)]
