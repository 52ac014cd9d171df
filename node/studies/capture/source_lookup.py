"""Finds the source code of live classes, functions and variables, in files and in a notebook's cells."""

import ast
import copy
import dis
import inspect
import linecache
import sys
import textwrap
import types
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

from .source_names import Use, bound_names

Scope = dict[str, Any]

PUBLIC_MODULES = ("bflnode", *(f"bflnode.{name}" for name in ("models", "datasets", "methods", "client", "studies")))
"""Their names are stable, so a stored recipe imports from them. The first ones need the fewest packages."""

_CACHED_SOURCES = 512
"""More than the cells and files of a long notebook."""

_INLINE_CONSTANTS = ("LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT")
"""Instructions that hold their value themselves: small integers, and from Python 3.15 on also `True` or `None`."""

_FRAME_INSTRUCTIONS = ("RESUME", "RETURN_VALUE", "COPY_FREE_VARS", "MAKE_CELL")
"""Their positions can lie outside a lambda's body."""


@dataclass(frozen=True, slots=True)
class Definition:
    """A syntax tree that may be edited, the cell or file that has it, and the variables that it can see."""

    node: ast.ClassDef | ast.FunctionDef | ast.Lambda
    source: str
    scope: Scope

    def text(self) -> str:
        """The author's own text with its comments, unless the tree has been edited."""
        lines = self.source.split("\n")[_first_line(self.node) - 1 : self.node.end_lineno]
        original = textwrap.dedent("\n".join(lines)).rstrip()
        is_same = [ast.dump(one) for one in _parsed(original).body] == [ast.dump(self.node)]
        return original if is_same else ast.unparse(self.node)

    def contains(self, function: FunctionType) -> bool:
        """Whether a function was defined inside this class."""
        return f".{getattr(self.node, 'name', '')}." in f".{function.__code__.co_qualname}"


class AssignedGlobals:
    """The global variables that functions assign, after `global NAME` or as `module.NAME`.

    Attributes:
        names: the name that each should have in the recipe, by the names of its module and of itself.
    """

    def __init__(self) -> None:
        self.names: dict[tuple[str, str], str] = {}

    def note(self, use: Use, node: ast.Name | ast.Attribute, name: str, home: Scope) -> None:
        """Look at a result of `global_variable`. A function with `module.NAME` may have a local NAME too."""
        place = home.get("__name__", ""), name
        if use.is_deferred and isinstance(node.ctx, ast.Store):
            self.names.setdefault(place, name)
        if place in self.names and isinstance(node, ast.Attribute) and self.names[place] == name:
            self.names[place] = ast.unparse(node).replace(".", "_")

    def place(self, name: str, home: Scope) -> tuple[str, str] | None:
        """A variable's key in `names`; None unless it is assigned."""
        place = home.get("__name__", ""), name
        return place if place in self.names else None


def function_definition(function: FunctionType) -> Definition | None:
    """The `def` or the lambda of a function."""
    code, source = function.__code__, _source_of(function)
    nodes = [
        node
        for node in ast.walk(_parsed(source))
        if isinstance(node, ast.FunctionDef | ast.Lambda)
        and (getattr(node, "name", "<lambda>"), _first_line(node)) == (code.co_name, code.co_firstlineno)
    ]
    if len(nodes) > 1:
        nodes = [node for node in nodes if isinstance(node, ast.Lambda) and _covers(node.body, code)]
    return Definition(copy.deepcopy(nodes[-1]), source, function.__globals__ | _closure(function)) if nodes else None


def class_definition(kind: type, scopes: Sequence[Scope]) -> Definition | None:
    """`inspect.getsource` cannot find a notebook's class, but the code of a method names its cell and line."""
    functions = filter(None, map(plain_function, vars(kind).values()))
    methods = [one for one in functions if f".{kind.__name__}." in f".{one.__code__.co_qualname}"]
    enclosing = {name: value for method in methods for name, value in _closure(method).items()}
    for method in methods:
        source, line = _source_of(method), method.__code__.co_firstlineno
        for node in ast.walk(_parsed(source)):
            is_namesake = getattr(node, "name", "") == kind.__name__
            if isinstance(node, ast.ClassDef) and is_namesake and node.lineno <= line <= (node.end_lineno or 0):
                return Definition(copy.deepcopy(node), source, method.__globals__ | enclosing)
    own = [scope for scope in scopes if scope.get("__name__", "builtins") == kind.__module__]
    return named_definition(kind.__name__, [*own, getattr(sys.modules.get(kind.__module__), "__dict__", {})])


def named_definition(name: str, scopes: Sequence[Scope]) -> Definition | None:
    """The latest definition of a name, for an object that has no code to locate it."""
    for scope in scopes:
        for source in _sources(scope):
            nodes = (one for one in ast.walk(_parsed(source)) if isinstance(one, ast.ClassDef | ast.FunctionDef))
            if found := [one for one in nodes if one.name == name]:
                return Definition(copy.deepcopy(found[-1]), source, scope)
    return None


def assigned_expression(name: str, scope: Scope) -> ast.expr | None:
    """The right side of the latest assignment to a global; None if that is conditional, or uses the earlier value."""
    for source in _sources(scope):
        for statement in reversed(list(_unconditional(_parsed(source).body))):
            if name in bound_names([statement]):
                value = assignment_of(name, statement)
                if value is None or any(isinstance(one, ast.Name) and one.id == name for one in ast.walk(value)):
                    return None
                return copy.deepcopy(value)
    return None


def global_variable(use: Use, scope: Scope) -> tuple[ast.Name | ast.Attribute, str, Scope]:
    """The node, the name and the module's variables for a use of `name`, or of `module.name` in the user's own file."""
    node: ast.Name | ast.Attribute = use.node
    name = use.node.id
    for parent in use.parents:
        module = resolved(scope.get(name))
        if not (isinstance(parent, ast.Attribute) and inspect.ismodule(module)) or is_installed(module.__name__):
            break
        node, name, scope = parent, parent.attr, vars(module)
    return node, name, scope


def resolved(value: Any) -> Any:
    """The object behind a `lazy import` that has not been used yet (PEP 810); any other value as it is."""
    with suppress(ImportError):  # the refusal of the proxy then names the variable
        return value.resolve() if type(value) is getattr(types, "LazyImportType", None) else value
    return value


def assigns_attribute(name: str, scope: Scope) -> bool:
    """Whether a top-level statement assigns to an attribute of this name."""
    statements = (one for source in _sources(scope) for one in _unconditional(_parsed(source).body))
    targets = (target for one in statements if isinstance(one, ast.Assign) for target in one.targets)
    return any(isinstance(target, ast.Attribute) and target.attr == name for target in targets)


def assignment_of(name: str, statement: ast.stmt) -> ast.expr | None:
    """The right side, if the statement assigns to this name alone."""
    match statement:
        case ast.Assign(targets=[ast.Name(id=target)]) | ast.AnnAssign(target=ast.Name(id=target)) if target == name:
            return statement.value
    return None


def plain_function(member: Any) -> FunctionType | None:
    """The function inside a method, a property or a decorator's wrapper."""
    if isinstance(member, property):
        member = member.fget
    if not inspect.isroutine(member):
        return None
    function = inspect.unwrap(member)
    return function if isinstance(function, FunctionType) else None


def is_installed(module: str) -> bool:
    """Whether a module belongs to a library, which the sites import themselves."""
    package = module.partition(".")[0]
    file = _location(package)
    is_library = "/site-packages/" in file or "/dist-packages/" in file or _is_beside_wheels(package, Path(file))
    return package != "__main__" and (is_library or package in {*sys.stdlib_module_names, "bflnode"})


def _is_beside_wheels(package: str, file: Path) -> bool:
    """Whether an installer put the package into another folder, as `pip install --target` does."""
    folders = (folder.parent for folder in file.parents if folder.name == package)
    records = (record for folder in folders for record in folder.glob("*.dist-info/RECORD"))
    return any(f"\n{package}/" in "\n" + record.read_text(encoding="utf-8") for record in records)


def library_path(value: object) -> tuple[str, str] | None:
    """The shortest module path and the name of a library's class or function; for bflnode's, the public ones."""
    if not callable(value) or isinstance(value, dict):
        return None
    module, name = getattr(value, "__module__", None) or "", getattr(value, "__name__", "")
    if module.startswith("bflnode.") and (public := _public_path(value)):
        return public
    parts = module.split(".") if is_installed(module) else []
    for path in (".".join(parts[: count + 1]) for count in range(len(parts))):
        if name and getattr(sys.modules.get(path), name, None) is value:
            return path, name
    return next((("types", one) for one in types.__all__ if getattr(types, one) is value), None)


def _public_path(value: object) -> tuple[str, str] | None:
    """Every module is imported, so that the path does not depend on what the caller has imported."""
    for module in map(import_module, PUBLIC_MODULES):
        for name in module.__all__:
            is_candidate = name in vars(module) or name == getattr(value, "__name__", "")  # others would import torch
            if is_candidate and getattr(module, name) is value:
                return module.__name__, name
    return None


def imported_from(name: str, value: object, scope: Scope) -> tuple[str, str] | None:
    """The library and the name from which the user's code has imported an object, such as a table of activations."""
    statements = (one for source in _sources(scope) for one in _parsed(source).body if isinstance(one, ast.ImportFrom))
    for statement in statements:
        module = statement.module or ""
        for alias in (one for one in statement.names if (one.asname or one.name) == name):
            if is_installed(module) and getattr(sys.modules.get(module), alias.name, None) is value:
                return module, alias.name
    return None


def imports_own_file(statement: ast.Import | ast.ImportFrom) -> bool:
    """Whether a statement imports one of the user's files. Nothing is imported to find out."""
    if isinstance(statement, ast.ImportFrom) and statement.level:
        return True
    module = statement.module if isinstance(statement, ast.ImportFrom) else statement.names[0].name
    package = (module or "").partition(".")[0]
    return not is_installed(package) and bool(_location(package))


def _location(package: str) -> str:
    """A package's file, or a namespace package's folder; empty if it does not exist."""
    if file := getattr(sys.modules.get(package), "__file__", None):
        return str(file)
    with suppress(ValueError, ImportError):
        if spec := find_spec(package):
            return spec.origin or next(iter(spec.submodule_search_locations or ()), "")
    return ""


def _source_of(function: FunctionType) -> str:
    """A `%%time` cell has no file, and a reloaded file has a stale cache: prefer the text that compiles to the code."""
    code, scope = function.__code__, function.__globals__
    wanted, cached = _fingerprint(code), "".join(linecache.getlines(code.co_filename, scope))
    if code.co_filename == "<string>" or wanted in _fingerprints(cached):
        return cached
    linecache.checkcache(code.co_filename)
    return next((source for source in _sources(scope) if wanted in _fingerprints(source)), cached)


def _sources(scope: Scope) -> Iterator[str]:
    """The cells or the file that have run in a namespace, the latest first."""
    file = "".join(linecache.getlines(scope.get("__file__") or ""))
    cells = scope.get("_ih", [])  # IPython's history
    if not cells and not file:
        cells = ["".join(one[2]) for one in list(linecache.cache.values()) if len(one) == 4 and one[1] is None]
    for cell in reversed(cells):
        yield from _with_magics(cell, scope)
    yield file


def _with_magics(cell: str, scope: Scope) -> Iterator[str]:
    """IPython turns the code under a magic command into the last argument of a call."""
    yield cell
    for statement in reversed(_parsed(cell).body):
        match statement:
            case ast.Expr(ast.Call(ast.Attribute(attr="run_cell_magic" | "run_line_magic"), [magic, *_, code])):
                if ast.unparse(magic) in ("'time'", "'capture'", "'prun'") and isinstance(code, ast.Constant):
                    transform = scope["get_ipython"]().transform_cell if "get_ipython" in scope else str
                    yield from _with_magics(transform(code.value), scope)


def _unconditional(statements: list[ast.stmt]) -> Iterator[ast.stmt]:
    for statement in statements:
        if isinstance(statement, ast.If) and ast.unparse(statement.test) == "__name__ == '__main__'":
            yield from statement.body
        else:
            yield statement


@lru_cache(_CACHED_SOURCES)
def _parsed(source: str) -> ast.Module:
    with suppress(SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
        return ast.parse(source)
    return ast.Module([], [])


@lru_cache(_CACHED_SOURCES)
def _fingerprints(source: str) -> frozenset[object]:
    codes: list[CodeType] = []
    with suppress(SyntaxError), warnings.catch_warnings(action="ignore"):
        codes.append(compile(_parsed(source), "", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT))
    found = set()
    while codes:
        code = codes.pop()
        found.add(_fingerprint(code))
        codes += [one for one in code.co_consts if isinstance(one, CodeType)]
    return frozenset(found)


def _fingerprint(code: CodeType) -> object:
    """It omits other bytecode, which depends on the statements that were compiled together."""
    constants = tuple(_fingerprint(one) if isinstance(one, CodeType) else one for one in code.co_consts)
    instructions = list(dis.get_instructions(code))
    operators = tuple(one.argrepr for one in instructions if one.opname.endswith("_OP"))
    constants += tuple((one.opname, one.arg) for one in instructions if one.opname in _INLINE_CONSTANTS)
    return code.co_qualname, code.co_firstlineno, code.co_names, code.co_varnames, constants, operators


def _first_line(node: ast.stmt | ast.expr) -> int:
    return min(getattr(one, "lineno", node.lineno) for one in (node, *getattr(node, "decorator_list", ())))


def _covers(body: ast.expr, code: CodeType) -> bool:
    places = (one.positions for one in dis.get_instructions(code) if one.opname not in _FRAME_INSTRUCTIONS)
    starts = [(one.lineno, one.col_offset) for one in places if one and one.end_col_offset]
    return all((body.lineno, body.col_offset) <= start <= (body.end_lineno, body.end_col_offset) for start in starts)


def _closure(function: FunctionType) -> Scope:
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            variables[name] = cell.cell_contents
    return variables
