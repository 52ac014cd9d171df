"""Writes a recipe from classes and functions that a notebook or a script defines.

Sites approve source code, so nothing is pickled. The recipe has each definition's text, preceded by the imports,
constants and other definitions that it refers to.
"""

import ast
import builtins
import inspect
import linecache
import symtable
import sys
import textwrap
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from .errors import SettingsError

MAX_CONSTANT_LENGTH = 2000
"""Characters of a constant. A longer one is probably data, which must not slip into code that other sites receive."""

_USE_FOLDER = "write the code to FOLDER/recipe.py, and give recipe=FOLDER"


def recipe_text(functions: Mapping[str, Callable[..., Any]], classes: object = None) -> str:
    """The text of a recipe.py with these functions by name, such as `build_model`; raises `SettingsError`."""
    writer = _Writer()
    for role, value in functions.items():
        if not (inspect.isclass(value) or inspect.isroutine(value)) or not value.__name__.isidentifier():
            kind = "lambda" if inspect.isfunction(value) else f"{type(value).__name__} object"
            raise SettingsError(f"sites need source code, which a {kind} lacks: give a class, or a function with `def`")
        writer.add(value.__name__, value)
        if value.__name__ != role:
            is_builder = role == "build_model"
            alias = f"def {role}():\n    return {value.__name__}()" if is_builder else f"{role} = {value.__name__}"
            writer.claim(role, alias)
            writer.definitions.append(alias)
    if classes is not None and writer.claim("CLASSES", classes):
        if not isinstance(classes, list | tuple):
            raise SettingsError(f"`classes` is a {type(classes).__name__}: give a list of names")
        writer.definitions.append(f"CLASSES = {list(map(str, classes))}")
    blocks = ["\n".join(sorted(writer.imports)), *writer.definitions]
    return "from __future__ import annotations\n\n" + "\n\n\n".join(filter(None, blocks)) + "\n"


class _Writer:
    """Collects statements, each after those that it needs."""

    def __init__(self) -> None:
        self.imports: set[str] = set()
        self.definitions: list[str] = []
        self._values: dict[str, object] = {}

    def claim(self, name: str, value: object) -> bool:
        """Whether the name is new. One file cannot give it two meanings."""
        if name in self._values and self._values[name] is not value:
            raise SettingsError(f"the model's code has two meanings for `{name}`: rename one, or run its cells again")
        is_new = name not in self._values
        self._values[name] = value
        return is_new

    def add(self, name: str, value: Any) -> None:
        if not self.claim(name, value):
            return
        if isinstance(value, ModuleType):
            if not _is_installed(value.__name__):
                raise SettingsError(f"other sites lack your module `{name}`: use `from {value.__name__} import ...`")
            self.imports.add(f"import {value.__name__}" + _alias(value.__name__, name))
        elif statement := _import_of(name, value):
            self.imports.add(statement)
        elif inspect.isclass(value) or inspect.isfunction(value):
            self._define(name, value)
        else:
            self.definitions.append(f"{name} = {_literal(name, value)}")

    def _define(self, name: str, value: Any) -> None:
        if name != value.__name__ and value.__name__.isidentifier():
            self.add(value.__name__, value)
            self.definitions.append(f"{name} = {value.__name__}")
            return
        text, scope = _definition(name, value)
        table = symtable.symtable(f"from __future__ import annotations\n{text}", name, "exec")
        for used in sorted(set(_global_names(table)) - {name, "__name__"}):
            if used in scope:
                self.add(used, scope[used])
            elif not hasattr(builtins, used):
                raise SettingsError(f"{name} uses `{used}`, which is not defined: define or import it first")
        for node in ast.walk(ast.parse(text)):  # `import scipy.signal` binds only `scipy`
            path = ast.unparse(node) if isinstance(node, ast.Attribute) else ""
            if path in sys.modules and f"import {path.partition('.')[0]}" in self.imports:
                self.imports.add(f"import {path}")
        self.definitions.append(text)


def _definition(name: str, value: Any) -> tuple[str, dict[str, Any]]:
    """A definition's text, and the variables that it can see.

    `inspect.getsource` cannot find a notebook's class, but the code of a method names its cell and line.
    """
    members = [inspect.unwrap(one) for one in (vars(value).values() if inspect.isclass(value) else [value])]
    functions = [one for one in members if isinstance(one, FunctionType)]
    scope: dict[str, Any] = {}
    for function in functions:
        scope |= inspect.getclosurevars(function).nonlocals
    for function in functions:
        lines = linecache.getlines(function.__code__.co_filename, function.__globals__)
        for node in ast.walk(ast.parse("".join(lines))):
            if isinstance(node, ast.ClassDef | ast.FunctionDef) and node.name == value.__name__:
                first, last = min(one.lineno for one in (node, *node.decorator_list)), node.end_lineno or node.lineno
                if first <= function.__code__.co_firstlineno <= last:
                    return textwrap.dedent("".join(lines[first - 1 : last])).rstrip(), function.__globals__ | scope
    raise SettingsError(f"cannot find the source code of `{name}`: {_USE_FOLDER}")


def _global_names(table: symtable.SymbolTable) -> Iterator[str]:
    yield from (one.get_name() for one in table.get_symbols() if one.is_global() and one.is_referenced())
    for child in table.get_children():
        yield from _global_names(child)


def _is_installed(module: str) -> bool:
    package = module.partition(".")[0]
    file = getattr(sys.modules.get(package), "__file__", None) or ""
    is_library = "/site-packages/" in file or "/dist-packages/" in file or _is_beside_wheels(package, Path(file))
    return package != "__main__" and (is_library or package in {*sys.stdlib_module_names, "bflnode"})


def _is_beside_wheels(package: str, file: Path) -> bool:
    """Whether an installer put the package into another folder, as `pip install --target` does."""
    folders = (folder.parent for folder in file.parents if folder.name == package)
    records = (record for folder in folders for record in folder.glob("*.dist-info/RECORD"))
    return any(f"\n{package}/" in "\n" + record.read_text(encoding="utf-8") for record in records)


def _import_of(name: str, value: object) -> str:
    """The import of a library's class or function, by its shortest path; empty for anything else."""
    module, own_name = getattr(value, "__module__", None) or "", getattr(value, "__name__", "")
    parts = module.split(".") if _is_installed(module) else []
    for path in (".".join(parts[: count + 1]) for count in range(len(parts))):
        if own_name and getattr(sys.modules.get(path), own_name, None) is value:
            return f"from {path} import {own_name}" + _alias(own_name, name)
    return ""


def _alias(own_name: str, name: str) -> str:
    return "" if own_name == name else f" as {name}"


def _literal(name: str, value: object) -> str:
    with suppress(ValueError, SyntaxError):
        is_plain = value is None or type(value) in (bool, int, float, str, tuple, list, dict)
        if is_plain and len(text := repr(value)) <= MAX_CONSTANT_LENGTH and ast.literal_eval(text) == value:
            return text
    raise SettingsError(
        f"the model's code uses the variable `{name}` ({type(value).__name__}), but only short constants are copied to "
        f"the sites: create it inside the function, or {_USE_FOLDER}"
    )
