"""Finds the functions of a rule file that nothing calls, which are usually misspelt hooks."""

import ast
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from inspect import isfunction
from types import ModuleType

from .attacks import Attack

_MENTIONED = "__bflnode_mentioned__"

_CALLERS = {"cluster": "aggregate", "work": "train", "contributions": "pay", "forged": "send"}
"""The hooks that only another hook's default calls."""


def note_mentions(modules: Iterable[ModuleType], sources: Iterable[bytes]) -> None:
    """Store with a rule file's modules the names that its code uses, also as strings for `getattr`."""
    nodes: list[ast.AST] = []
    for source in sources:
        with suppress(SyntaxError, ValueError):  # a file of a package that was not imported
            nodes += ast.walk(ast.parse(source))
    variables = {use for node in nodes if isinstance(node, ast.FunctionDef) for use in _local_variables(node)}
    names = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    names |= {node.id for node in nodes if isinstance(node, ast.Name) and node not in variables}
    names |= {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    for module in modules:
        setattr(module, _MENTIONED, frozenset(names))


def refuse_uncalled_functions(kind: type) -> None:
    """Raise `MethodError` if nothing can call a public function of a rule file's method or attack."""
    from bflnode.fl.methods.method import MethodError

    for mistake in _uncalled_functions(kind):
        raise MethodError(mistake)


def meant_to_run(kind: type) -> list[str]:
    """The own hooks of a method or attack whose absence from a run's record deserves a warning."""
    from bflnode.fl.methods.own_hooks import expected_calls

    # An attack's hooks rest while no attacker is sampled, and `start` ran before any checkpoint that a run resumes.
    return [] if issubclass(kind, Attack) else [name for name in expected_calls(kind) if not name.endswith(".start")]


def _local_variables(function: ast.FunctionDef) -> list[ast.Name]:
    """The uses of a function's own variables, which call nothing of the same name outside it."""
    nodes = list(ast.walk(function))
    own = {node.arg for node in nodes if isinstance(node, ast.arg)}
    own |= {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
    return [node for node in nodes if isinstance(node, ast.Name) and node.id in own]


def _uncalled_functions(kind: type) -> Iterator[str]:
    from bflnode.fl.methods.own_hooks import ATTACK_HOOKS, METHOD_HOOKS

    namespace = vars(sys.modules[kind.__module__]) if kind.__module__ in sys.modules else {}
    if (mentioned := namespace.get(_MENTIONED)) is None:
        return
    own = [base for base in kind.__mro__ if hasattr(sys.modules.get(base.__module__), _MENTIONED)]
    inherited = {name for base in kind.__mro__ if base not in own for name in vars(base)}
    hooks = [hook for hook in (*METHOD_HOOKS, *ATTACK_HOOKS, "hostile", "check_training") if hook in inherited]
    defined = {
        name: f"{base.__name__}.{name}"
        for base in reversed(own)
        for name, value in vars(base).items()
        if isinstance(value, property) or isfunction(getattr(value, "__func__", value))
    }
    for name, place in defined.items():
        if name.startswith("_") or name in mentioned:
            continue
        if name not in inherited:
            yield (
                f"{place} is no hook, and nothing calls it: correct its name (the hooks are {', '.join(hooks)}), or "
                "start it with an underscore"
            )
        elif (caller := _CALLERS.get(name)) in defined and caller not in mentioned:
            yield f"nothing calls {place}, because {defined[caller]} replaces its caller: call it there, or remove it"
    for hook in hooks:
        if hook not in mentioned and getattr(namespace.get(hook), "__module__", "") == kind.__module__:
            yield f"the function {hook} is outside any class, so nothing calls it: move it into {kind.__name__}"
