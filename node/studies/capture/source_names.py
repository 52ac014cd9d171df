"""Finds the names that a piece of source code takes from its surroundings."""

import ast
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

FunctionNode = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda

_Comprehension = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp


@dataclass(frozen=True, slots=True)
class Use:
    """One occurrence of a free name, with the nodes around it, innermost first. A function's body `is_deferred`."""

    node: ast.Name
    parents: tuple[ast.AST, ...]
    is_deferred: bool


def free_names(root: ast.AST) -> list[Use]:
    """The uses of global and enclosing variables. Annotations do not count, since a recipe never evaluates them."""
    return list(_uses(root, (), set(), set(), is_deferred=False))


def bound_names(nodes: Iterable[ast.AST]) -> Iterator[str]:
    """The names that these statements bind in their own scope."""
    for node in nodes:
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield node.name
                continue
            case ast.Lambda():
                continue
            case ast.comprehension():
                yield from bound_names(node.ifs)
                continue
            case ast.Name(ctx=ast.Store() | ast.Del()):
                yield node.id
            case ast.alias():
                yield node.asname or node.name.partition(".")[0]
            case ast.ExceptHandler() | ast.MatchAs() | ast.MatchStar() if node.name:
                yield node.name
            case ast.MatchMapping() if node.rest:
                yield node.rest
        yield from bound_names(ast.iter_child_nodes(node))


def replace_child(parent: ast.AST, old: ast.AST, new: ast.AST) -> None:
    """Put another node in the place of a direct child."""
    for field, value in ast.iter_fields(parent):
        if value is old:
            setattr(parent, field, new)
        elif isinstance(value, list):
            value[:] = [new if one is old else one for one in value]


def rename_global(use: Use, node: ast.Name | ast.Attribute, name: str) -> None:
    """Replace a use, or the attribute `node` around it, by a global, which its function declares if it assigns it."""
    path = (use.node, *use.parents)
    function = next((one for one in use.parents if isinstance(one, ast.FunctionDef)), None)
    replace_child(path[path.index(node) + 1], node, ast.copy_location(ast.Name(name, node.ctx), node))
    if function is None:
        return
    declarations = [one for one in ast.walk(function) if isinstance(one, ast.Global)]
    for declared in declarations if node is use.node else ():
        declared.names = [name if one == use.node.id else one for one in declared.names]
    if not isinstance(node.ctx, ast.Load) and all(name not in one.names for one in declarations):
        function.body.insert(ast.get_docstring(function) is not None, ast.Global([name]))


def _uses(
    node: ast.AST, parents: tuple[ast.AST, ...], local: set[str], members: set[str], *, is_deferred: bool
) -> Iterator[Use]:
    """`members` are the names of a class's body so far, which its methods cannot see."""
    path = (node, *parents)
    outer: list[ast.AST | None] = list(ast.iter_child_nodes(node))
    if isinstance(node, ast.Name) and node.id not in local and node.id not in members:
        if is_deferred or isinstance(node.ctx, ast.Load):
            yield Use(node, parents, is_deferred)
    elif isinstance(node, FunctionNode):
        outer = [*getattr(node, "decorator_list", ()), node.args]
        body: list[ast.AST] = [node.body] if isinstance(node, ast.Lambda) else [*node.body]
        parameters = {one.arg for one in ast.iter_child_nodes(node.args) if isinstance(one, ast.arg)}
        declared = {name for one in ast.walk(node) if isinstance(one, ast.Global) for name in one.names}
        inner = (local | set(bound_names(body))) - declared | parameters
        for child in body:
            yield from _uses(child, path, inner, set(), is_deferred=True)
    elif isinstance(node, ast.ClassDef):
        outer = [*node.decorator_list, *node.bases, *node.keywords]
        defined: set[str] = set()
        for child in node.body:
            names = set(bound_names([child]))
            is_block = isinstance(child, ast.For | ast.If | ast.With | ast.Try)
            yield from _uses(child, path, local, defined | names if is_block else defined, is_deferred=is_deferred)
            defined |= names
    elif isinstance(node, _Comprehension):
        first = node.generators[0]
        yield from _uses(first.iter, (first, *path), local, members, is_deferred=is_deferred)
        inner = local | set(bound_names(one.target for one in node.generators))
        for child in ast.iter_child_nodes(node):
            found = _uses(child, path, inner, set(), is_deferred=is_deferred)
            yield from (use for use in found if first.iter not in (use.node, *use.parents))
        outer = []
    elif isinstance(node, ast.AnnAssign):
        outer = [node.target, node.value]
    elif isinstance(node, ast.arg):
        outer = []
    for child in filter(None, outer):
        yield from _uses(child, path, local, members, is_deferred=is_deferred)
