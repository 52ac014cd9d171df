"""Writes a recipe from classes and functions that a notebook or a script defines.

Sites approve source code, so nothing is pickled. The recipe has each definition's text, preceded by the imports,
values and other definitions that it refers to. Definitions from the user's other files join the same recipe.py, and
a name with two meanings gets a number.
"""

import ast
import builtins
import dataclasses
import inspect
import re
import sys
from collections import namedtuple
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from enum import Enum
from itertools import chain, count
from types import FunctionType, ModuleType
from typing import Any

from bflnode.node.studies.errors import SettingsError

from . import source_lookup as lookup
from .recipe_values import (
    MAX_TABLE_SIZE,
    RecordsError,
    RefusedVariable,
    UncopyableError,
    ValueWriter,
    is_a,
    is_data,
    is_device,
    is_equal,
    refusal,
)
from .source_expressions import evaluates_to, find_member, find_summary, is_on_device, site_expression
from .source_lookup import (
    AssignedGlobals,
    Definition,
    Scope,
    global_variable,
    is_installed,
    library_path,
    plain_function,
)
from .source_names import FunctionNode, Use, bound_names, free_names, rename_global, replace_child

HOOKS = ("collate", "step", "optimiser")

_RESERVED = frozenset(
    {*HOOKS, "build_model", "load_data", "loss", "evaluate", "train", "get_weights", "set_weights"}
    | {"optimizer", "collate_fn", "HOOKS", "annotations"}
)
"""Names that mean something in a recipe, so that a helper cannot keep them."""

_CALLED_METHODS = re.compile(r"__\w+__|forward|backward|train|training_step|configure_optimizers|_init_weights")
"""Methods that run although the user's code does not name them."""

_READS_ANY_ATTRIBUTE = re.compile(r"\b(vars\(|__dict__|[gh]..attr\([\w.]+, (?!['\"]\w+['\"][,)]))")

_OPTIMISER_TYPES = ("torch.optim.Optimizer", "torch.optim.lr_scheduler.LRScheduler")

_RESTORER = '''def {name}(kind, base=None, /, **attributes):
    """An object with the attributes that it had in the notebook."""
    instance = object.__new__(kind)
    if base is not None:
        base.__init__(instance)
    for name, value in attributes.items():
        object.__setattr__(instance, name, value)
    return instance'''


@dataclasses.dataclass(frozen=True, slots=True)
class WrittenRecipe:
    """The text of a recipe.py, notes for its author, its constants that bflnode reads, and the objects in it."""

    text: str
    notes: tuple[str, ...]
    constants: Mapping[str, object]
    objects: list[object] = dataclasses.field(compare=False)


def class_list(classes: object) -> list[str]:
    """The value of `CLASSES`; raises `SettingsError`."""
    if not isinstance(classes, list | tuple):
        raise SettingsError(f"`classes` is a {type(classes).__name__}: give a list of names")
    return list(map(str, classes))


def write_recipe(
    functions: Mapping[str, Callable[..., Any]], constants: Mapping[str, object], include: Collection[str] = ()
) -> WrittenRecipe:
    """A recipe with these functions and constants. Variables in `include` are copied whatever their size.

    Raises:
        SettingsError: the code has no source, or needs values that cannot be copied. It names all of those.
    """
    refused: dict[str, RefusedVariable] = {}
    while True:  # each attempt skips the variables that were refused, to find the next one
        try:
            recipe = _write(functions, constants, include, refused)
            if not refused:
                return recipe
        except SettingsError as error:
            if isinstance(error, UncopyableError) and error.variable is not None:
                refused[error.variable.label] = error.variable
                continue
            if not refused:
                raise
        raise refusal(list(refused.values()), include)


def _write(
    functions: Mapping[str, Callable[..., Any]],
    constants: Mapping[str, object],
    include: Collection[str],
    skipped: Collection[str],
) -> WrittenRecipe:
    mentioned: set[str] = set()
    assigned = AssignedGlobals()
    while True:  # each pass adds the attributes and methods that the text so far mentions, and the assigned globals
        writer, known = _Writer({**functions, **constants}, include, skipped, mentioned, assigned), dict(assigned.names)
        for role, value in sorted(functions.items(), key=lambda pair: pair[0] != "train"):  # it assigns variables
            writer.add_role(role, value)
        text = writer.text(constants)
        words = set(re.findall(r"(?<!def )\b\w+", text)) | ({"*"} if _READS_ANY_ATTRIBUTE.search(text) else set())
        if words.isdisjoint(writer.unmentioned) and assigned.names == known:
            return WrittenRecipe(text, writer.notes(), {**writer.declarations(), **constants}, writer.objects)
        mentioned |= words


class _Writer:
    """Collects statements, each after those that it needs."""

    def __init__(
        self,
        roles: Mapping[str, object],
        include: Collection[str],
        skipped: Collection[str],
        mentioned: set[str],
        assigned: AssignedGlobals,
    ) -> None:
        self._roles, self._include, self._skipped, self._mentioned = roles, include, skipped, mentioned
        self._targets: dict[str, str] = {}
        self.unmentioned: set[str] = set()
        self.objects: list[object] = []
        self._values: dict[str, object] = {}
        self._imports: list[str] = []
        self._blocks: list[str] = []
        self._copied: list[str] = []
        self.warnings: list[str] = []
        self._scopes: list[Scope] = []
        self._assigned = assigned
        self._places: dict[tuple[str, str], object] = {}

    def add_role(self, role: str, value: Any) -> None:
        if not callable(value):
            raise SettingsError(f"`{role}` is a {type(value).__name__} object: give a class or a function")
        if getattr(value, "__name__", "") == "<lambda>":
            self._bind(role, value, {})
            return
        is_named = inspect.isclass(value) or inspect.isroutine(value)
        if is_named and library_path(value):
            expression = self._bind(value.__name__, value, {})
        else:
            expression = self._expression("model" if role == "build_model" else role, value)
        if role not in self._values:
            self._values[role] = value
            is_builder = role == "build_model"
            self._blocks.append(f"def {role}():\n    return {expression}()" if is_builder else f"{role} = {expression}")

    def text(self, constants: Mapping[str, object]) -> str:
        declared = [f"{name} = {value!r}" for name, value in constants.items() if name not in self._values]
        blocks = ["\n".join(sorted(set(self._imports))), *_in_running_order(self._blocks), *declared]
        return "from __future__ import annotations\n\n" + "\n\n\n".join(filter(None, blocks)) + "\n"

    def declarations(self) -> dict[str, object]:
        return {name: self._values[name] for name in ("CLASSES", "INPUT_SHAPE", "HEAD") if name in self._values}

    def notes(self) -> tuple[str, ...]:
        notes = [f"Warning: {text}." for text in dict.fromkeys(self.warnings)]
        if names := ", ".join(f"`{name}`" for name in dict.fromkeys(self._copied)):
            notes.append(f"The recipe contains the values of {names}. Every site can read them.")
        return tuple(notes)

    def is_mentioned(self, name: str, *, or_any: bool = False) -> bool:
        words = {name, "*"} if or_any else {name}
        if is_absent := words.isdisjoint(self._mentioned):
            self.unmentioned |= words
        return not is_absent

    def restorer(self) -> str:
        name, is_new = self._claim("restored", _RESTORER)
        if is_new:
            self._blocks.append(_RESTORER.format(name=name))
        return name

    def reference(self, value: Any) -> str:
        if isinstance(value, ModuleType):
            return self._bind(value.__name__.rpartition(".")[2], value, {})
        if path := library_path(value):
            package, dot, rest = path[0].partition(".")
            if package == "builtins":
                return path[1]
            if rest and "._" not in path[0] and self._bind(package, sys.modules[package], {}) == package:
                self._imports.append(f"import {path[0]}")
            return f"{self._bind(package, sys.modules[package], {})}{dot}{rest}.{path[1]}"
        if not _is_own_definition(value):
            raise UncopyableError(f"{getattr(value, '__qualname__', 'it')} cannot be imported")
        return self._bind(value.__name__ if value.__name__.isidentifier() else "function", value, {})

    def _claim(self, wanted: str, value: object) -> tuple[str, bool]:
        """The recipe's name for a variable, and whether it is new."""
        names = chain([wanted], (f"{wanted}_{number}" for number in count(2)))
        name = next(one for one in names if self._can_name(one, value))
        is_new = name not in self._values
        self._values[name] = value
        return name, is_new

    def _can_name(self, name: str, value: object) -> bool:
        for known in (self._values, self._roles, vars(builtins)):
            if name in known:
                return known[name] is value
        if name in ("CLASSES", "INPUT_SHAPE"):
            kind = str if name == "CLASSES" else int
            return isinstance(value, list | tuple) and all(isinstance(one, kind) for one in value)
        return isinstance(value, str) if name == "HEAD" else name not in _RESERVED

    @contextmanager
    def _attempt(self) -> Iterator[None]:
        """Take back everything that a refused value has added."""
        lists = (self._imports, self._blocks, self._copied, self.warnings)
        values, lengths = dict(self._values), [len(one) for one in lists]
        try:
            yield
        except SettingsError:
            self._values = values
            for one, length in zip(lists, lengths, strict=True):
                del one[length:]
            raise

    def _bind(self, wanted: str, value: Any, scope: Scope, variable: str = "") -> str:
        """Make a value a global of the recipe, and return its name there. `variable` is another name in `scope`."""
        with self._attempt():
            name, is_new = self._claim(wanted, value)
            if is_new:
                self._add(name, variable or wanted, value, scope)
        return name

    def _add(self, name: str, variable: str, value: Any, scope: Scope) -> None:
        if isinstance(value, ModuleType) and is_installed(value.__name__):
            self._imports.append(f"import {value.__name__}" + _alias(value.__name__, name))
        elif _is_own_definition(value):
            own = self.reference(value) if value.__name__.isidentifier() else name
            if own == name:
                self._define(name, value)
            else:
                self._blocks.append(f"{name} = {own}")
        elif scope and (expression := site_expression(variable, value, scope)):
            self._assign(name, expression, scope)
        elif path := library_path(value) or (scope and lookup.imported_from(variable, value, scope)):
            self._imports.append(f"from {path[0]} import {path[1]}" + _alias(path[1], name))
        elif is_a(value, "torch.jit.ScriptFunction") and (found := lookup.named_definition(value.name, [scope])):
            self._add_definition(name, found)
        else:
            self._add_variable(name, variable, value, scope)

    def _add_variable(self, name: str, variable: str, value: object, scope: Scope) -> None:
        try:
            move = f".to({ValueWriter(self).text('cuda')})" if is_on_device(variable, value, scope) else ""
            self._blocks.append(f"{name} = {self._expression(variable, value)}{move}")
        except UncopyableError as error:
            expression = lookup.assigned_expression(variable, scope) if scope else None
            is_for_other_model = "train" in self._roles and is_a(value, *_OPTIMISER_TYPES)
            if expression is None or isinstance(error, RecordsError) or is_for_other_model:
                raise
            self._assign(name, expression, scope)
            self.warnings.append(
                f"each site runs `{variable} = {ast.unparse(expression)}`, without your later changes or training"
            )

    def _assign(self, name: str, expression: ast.expr, scope: Scope) -> None:
        root = ast.Expression(expression)
        self._resolve(root, name, scope)
        self._blocks.append(f"{name} = {ast.unparse(root)}")

    def _expression(self, label: str, value: object) -> str:
        if label in self._skipped:
            return "None"
        writer = ValueWriter(self, is_unlimited=label in self._include)
        try:
            with self._attempt():
                text = writer.text(value, label.rpartition(".")[2])
        except UncopyableError as error:
            if error.has_advice:
                raise
            variable = RefusedVariable(label, type(value).__name__, error, self._targets.get(label, ""))
            refused = refusal([variable], self._include)
            refused.variable = variable
            raise refused from None
        if writer.has_data:
            self._copied.append(label)
        return text

    def _define(self, name: str, value: Any) -> None:
        self.objects.append(value)
        if inspect.isclass(value):
            self._define_class(name, value)
            return
        is_own_wrapper = isinstance(value, FunctionType) and not is_installed(value.__globals__.get("__name__", ""))
        function: Any = value if is_own_wrapper else plain_function(value)
        found = lookup.function_definition(function) if function else None
        if not function or not found or (function is not value and not getattr(found.node, "decorator_list", ())):
            raise _no_source(name)
        assert not isinstance(found.node, ast.ClassDef)
        if function is value and isinstance(found.node, ast.FunctionDef) and "__wrapped__" not in vars(value):
            found.node.decorator_list = []  # they have only registered it, or their wrapper is written apart
        elif isinstance(found.node, ast.FunctionDef) and plain_function(found.scope.get(found.node.name)) is function:
            del found.node.decorator_list[: max(0, _wrappers(found.scope[found.node.name]) - _wrappers(value))]
        self._scopes.append(found.scope)
        self._update_defaults(found.node, function, found.scope)
        self._add_definition(name, found)

    def _define_class(self, name: str, kind: Any) -> None:
        found = lookup.class_definition(kind, self._scopes)
        if found is None and hasattr(kind, "_fields"):
            defaults = {"defaults": kind.__new__.__defaults__}
            self._blocks.append(f"{name} = {ValueWriter(self).call(namedtuple, [name, kind._fields], defaults)}")
            return
        if found is None or not isinstance(node := found.node, ast.ClassDef):
            raise _no_source(name)
        self._scopes.append(found.scope)
        node.decorator_list = [one for one in node.decorator_list if "register" not in ast.unparse(one).lower()]
        if "__orig_bases__" not in vars(kind) and not issubclass(kind, tuple | dict):
            pairs = zip(node.bases, kind.__bases__, strict=False)
            node.bases = [self._current(one, base, f"{name}.base", found.scope) for one, base in pairs]
        changed = {} if issubclass(kind, Enum | tuple) else dict(self._changed_members(kind, node, found))
        for annotation in (one.annotation for one in node.body if isinstance(one, ast.AnnAssign)):
            if re.search(r"ClassVar|InitVar|KW_ONLY", ast.unparse(annotation)) or hasattr(kind, "model_fields"):
                self._resolve(ast.Expression(annotation), name, found.scope)
        self._add_definition(name, found)
        for key, member in changed.items():
            if isinstance(member, staticmethod | classmethod | property):
                text = ValueWriter(self).call(type(member), [plain_function(member)])
            else:
                text = self._expression(f"{name}.{key}", member)
            self._blocks.append(f"{name}.{key} = {text}")

    def _changed_members(self, kind: type, node: ast.ClassDef, found: Definition) -> Iterator[tuple[str, object]]:
        """Bring the class's body up to date, and yield the members that must be assigned after it."""
        statements = {key: one for one in node.body for key in bound_names([one])}
        for key, member in vars(kind).items():
            statement, label = statements.get(key), f"{kind.__name__}.{key}"
            if function := plain_function(member):
                if found.contains(function):
                    if isinstance(statement, ast.FunctionDef) and not isinstance(member, property):
                        self._update_defaults(statement, function, found.scope)
                elif _is_own_definition(function) and not getattr(statement, "decorator_list", ()):
                    yield from [(key, member)] if lookup.function_definition(function) else []
            elif key.startswith("__") or hasattr(type(member), "__get__") or isinstance(statement, ast.ClassDef):
                continue
            elif statement is None or (written := lookup.assignment_of(key, statement)) is None:
                is_called = key == "automatic_optimization" or self.is_mentioned(key)
                yield from [(key, member)] if is_called else []
            else:
                field = vars(kind).get("__dataclass_fields__", {}).get(key)
                field = field if isinstance(statement, ast.AnnAssign) else None
                initial = member if field is None else field.default
                if field is None or "field(" not in ast.unparse(written):
                    replace_child(statement, written, self._current(written, initial, label, found.scope, vars(kind)))
                yield from [] if initial is member else [(key, member)]

    def _update_defaults(self, node: FunctionNode, function: FunctionType, scope: Scope) -> None:
        """Default arguments keep the values that they had at the definition."""
        arguments, named = node.args, function.__kwdefaults__ or {}
        positional = ([*arguments.posonlyargs, *arguments.args], arguments.defaults, function.__defaults__ or ())
        defaults: list[Any] = list(zip(*(one[::-1] for one in positional), strict=False))
        pairs = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
        defaults += [(one, written, named[one.arg]) for one, written in pairs if written and one.arg in named]
        for parameter, written, value in defaults:
            label = f"{getattr(node, 'name', 'default').strip('_')}.{parameter.arg}"
            replace_child(arguments, written, self._current(written, value, label, scope))

    def _current(
        self, written: ast.expr, value: object, label: str, scope: Scope, members: Mapping[str, Any] | None = None
    ) -> ast.expr:
        """An expression that ran at the definition; or, if it may give another value now, a name for the live one."""
        is_fixed_device = not isinstance(written, ast.Name | ast.Constant) and is_device(value, label)
        key = label.rpartition(".")[2]
        visible = scope | {name: one for name, one in (members or {}).items() if name != key}
        if not is_fixed_device and evaluates_to(written, value, visible):
            return written
        if type(value) in (int, type(None)):
            return ast.parse(repr(value), mode="eval").body
        try:
            name = self._bind(label.replace(".", "_"), value, {}, label)
        except UncopyableError as error:
            if isinstance(error, RecordsError) and not isinstance(written, ast.Call):
                raise
            return written
        scope[name] = value
        return ast.Name(name, ast.Load())

    def _add_definition(self, name: str, found: Definition) -> None:
        if isinstance(found.node, ast.Lambda):
            self._assign(name, found.node, found.scope)
            return
        found.scope.setdefault(found.node.name, self._values[name])
        self._resolve(found.node, found.node.name, found.scope)
        found.node.name = name
        self._blocks.append(found.text())

    def _resolve(self, root: ast.AST, owner: str, scope: Scope) -> None:
        """Add everything that a tree refers to, and edit it where the recipe has another name."""
        _inline_own_imports(root, scope)
        uses, replaced = free_names(root), set[ast.AST]()
        scope |= {use.node.id: lookup.resolved(scope[use.node.id]) for use in uses if use.node.id in scope}
        if "train" in self._roles:
            uses = self._without_assigned(uses, scope)
        for use in sorted(uses, key=lambda one: one.node.id):
            name = use.node.id
            if re.fullmatch(r"__\w+__", name) or not replaced.isdisjoint(use.parents):
                continue
            if name in scope:
                try:
                    replaced.add(self._resolve_use(use, uses, scope))
                except UncopyableError:
                    method = getattr(use.parents[-2], "name", "") if len(use.parents) > 1 and use.is_deferred else ""
                    is_optional = isinstance(root, ast.ClassDef) and method and not _CALLED_METHODS.fullmatch(method)
                    if not is_optional or self.is_mentioned(method):
                        raise
                    self.warnings.append(f"`{name}` is not copied, so {owner}.{method} cannot run in the recipe")
            elif not hasattr(builtins, name) and isinstance(use.node.ctx, ast.Load):
                problem = f"{owner} uses `{name}`, which is not defined"
                if not any(isinstance(one, ast.ClassDef | ast.If | ast.IfExp | ast.Try) for one in use.parents):
                    raise SettingsError(f"{problem}: define or import it first")
                self.warnings.append(problem)

    def _without_assigned(self, uses: list[Use], scope: Scope) -> list[Use]:
        """Resolve the globals that functions assign, and return the other uses.

        A script's loop may use the globals `model` and `loader`, to which `train` assigns the site's. Such a variable
        is identified by its place, because its present value will be replaced.
        """
        variables = [(use, *global_variable(use, scope)) for use in uses]
        for use, node, name, home in variables:
            self._assigned.note(use, node, name, home)
        others = []
        for use, node, name, home in variables:
            if (place := self._assigned.place(name, home)) is None:
                others.append(use)
                continue
            own_name, is_new = self._claim(self._assigned.names[place], self._places.setdefault(place, object()))
            if is_new and name in home and not _has_items(home[name]):
                with suppress(UncopyableError):  # otherwise, this is a first value such as a counter's
                    self._blocks.append(f"{own_name} = {self._expression(name, home[name])}")
            rename_global(use, node, own_name)
        return others

    def _resolve_use(self, use: Use, uses: list[Use], scope: Scope) -> ast.AST:
        """Returns the expression that now has a name in the recipe."""
        node: ast.expr = use.node
        variable, value, home = use.node.id, scope[use.node.id], scope
        for parent in use.parents:  # the sites lack the user's modules, so `layers.Block` becomes `layers_Block`
            is_own_module = isinstance(value, ModuleType) and not is_installed(value.__name__)
            if not (is_own_module and isinstance(parent, ast.Attribute) and parent.attr in vars(value)):
                break
            node, variable, home, value = parent, parent.attr, dict(vars(value)), getattr(value, parent.attr)
        if added := _added_to_library(use, scope):
            node, variable, home, value = added[0], added[0].attr, {}, added[1]
        target = self._targets[variable] = _assignment_target(self._roles.get("train"), variable, home)
        has_items = is_data(value) or (isinstance(value, list | dict | set) and len(value) > MAX_TABLE_SIZE)
        name, summary = "", find_summary(use, uses, scope, sizes_only=not is_data(value)) if has_items else None
        if summary is None:
            try:
                name = self._bind(_identifier(node), value, home, variable)
            except RecordsError:
                if (summary := find_summary(use, uses, scope) or find_member(use, scope[use.node.id])) is None:
                    raise
        if summary is not None:
            node, label = summary[0], ast.unparse(summary[0])
            self._targets[label] = target
            earlier = self._values.get(_identifier(node))
            name = self._bind(_identifier(node), earlier if is_equal(earlier, summary[1]) else summary[1], {}, label)
            self._copied.append(label)
        self._import_submodules(use, value)
        path = (use.node, *use.parents)
        if node is not use.node:
            replace_child(path[path.index(node) + 1], node, ast.Name(name, getattr(node, "ctx", ast.Load())))
        elif name != variable:
            replace_child(path[1], node, ast.copy_location(ast.Name(name, use.node.ctx), node))
            for declared in (one for one in ast.walk(use.parents[-1]) if isinstance(one, ast.Global)):
                declared.names = [name if one == variable else one for one in declared.names]
        return node

    def _import_submodules(self, use: Use, value: object) -> None:
        """`import scipy.signal` binds only `scipy`."""
        if not (isinstance(value, ModuleType) and is_installed(path := value.__name__)) or path != use.node.id:
            return
        for parent in use.parents:
            name = parent.attr if isinstance(parent, ast.Attribute) else ""
            path, value = f"{path}.{name}", getattr(value, name, None)  # this loads a lazy submodule
            if not isinstance(value, ModuleType) or path not in sys.modules:
                return
            self._imports.append(f"import {path}")


def _assignment_target(train: Any, name: str, home: Scope) -> str:
    """How an own `train` spells a global, as NAME or MODULE.NAME; empty in a closure, or without `train`."""
    function, module = plain_function(getattr(train, "func", train)), home.get("__name__", "")
    if function is None or name not in home:
        return ""
    is_same_file = function.__globals__.get("__name__") == module
    variables = function.__globals__ if is_same_file else getattr(sys.modules.get(module), "__dict__", {})
    if name not in variables or variables[name] is not home[name]:
        return ""
    if is_same_file:
        return name
    aliases = (key for key, one in function.__globals__.items() if one is sys.modules[module])
    return f"{next(aliases, module)}.{name}"


def _has_items(value: Any) -> bool:
    """Whether a value could hold records."""
    return is_data(value) or (isinstance(value, Collection) and not isinstance(value, str) and len(value) > 0)


def _is_own_definition(value: Any) -> bool:
    is_definition = inspect.isclass(value) or (plain_function(value) is not None and not inspect.ismethod(value))
    if not is_definition or library_path(value):
        return False
    return value.__module__ in (None, "builtins") or not is_installed(value.__module__)


def _added_to_library(use: Use, scope: Scope) -> tuple[ast.Attribute, Any] | None:
    """The expression `nn.Block` and its value, after the user's `nn.Block = Block`."""
    value = scope[use.node.id]
    for parent in use.parents:
        if not (isinstance(value, ModuleType) and isinstance(parent, ast.Attribute)):
            break
        is_library, value = is_installed(value.__name__), vars(value).get(parent.attr)
        may_be_original = not use.is_deferred and not inspect.isclass(value)  # as in `original = torch.load`
        if is_library and not may_be_original and isinstance(parent.ctx, ast.Load) and _is_own_definition(value):
            scopes = (scope, getattr(sys.modules.get(value.__module__), "__dict__", scope))
            return (parent, value) if any(lookup.assigns_attribute(parent.attr, one) for one in scopes) else None
    return None


def _inline_own_imports(root: ast.AST, scope: Scope) -> None:
    """Turn a function's imports of the user's own files into assignments from new variables in `scope`."""
    pairs = [(parent, child) for parent in ast.walk(root) for child in ast.iter_child_nodes(parent)]
    for parent, node in pairs:
        if not isinstance(node, ast.Import | ast.ImportFrom) or not lookup.imports_own_file(node):
            continue
        imported: Scope = {}
        with suppress(ImportError):  # it fails at the sites as it does here
            exec(ast.unparse(node), dict(scope), imported)  # noqa: S102 - the caller's own import statement
            scope |= {f"imported_{name}": value for name, value in imported.items()}
            assignment = f"{', '.join(imported)} = {', '.join(f'imported_{name}' for name in imported)}"
            replace_child(parent, node, ast.parse(assignment).body[0])


def _in_running_order(blocks: list[str]) -> Iterator[str]:
    """Delay a statement that needs a later one, as a subclass does whose base class mentions it."""
    trees = {block: ast.parse(block) for block in blocks}
    needs = {block: {use.node.id for use in free_names(tree) if not use.is_deferred} for block, tree in trees.items()}
    undefined = {name for tree in trees.values() for name in bound_names(tree.body)}
    while trees:
        block = next((one for one in trees if undefined.isdisjoint(needs[one])), next(iter(trees)))
        undefined -= set(bound_names(trees.pop(block).body))
        yield block


def _wrappers(function: Any) -> int:
    return 1 + _wrappers(function.__wrapped__) if hasattr(function, "__wrapped__") else 0


def _no_source(name: str) -> UncopyableError:
    return UncopyableError(f"cannot find the source code of `{name}`: define it in a cell or a file", has_advice=True)


def _identifier(node: ast.expr) -> str:
    text = "_".join(re.findall(r"\w+", ast.unparse(node)))
    return text if text.isidentifier() else f"value_{text}"


def _alias(own_name: str, name: str) -> str:
    return "" if own_name == name else f" as {name}"
