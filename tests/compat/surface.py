"""Describes what people and programs use: verbs, settings, variables, and every public name of the packages.

What a running node answers is in `answers`; what is hashed, signed, sent or stored in `formats`.
"""

import ast
import dis
import importlib
import inspect
import pkgutil
import re
import symtable
import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum
from itertools import chain, filterfalse, product
from pathlib import Path
from typing import Annotated, Any, NewType, get_args, get_origin

import click

from bflnode.node.cli import bflnode
from bflnode.node.config.settings import Configuration
from bflnode.node.experiments.file import Experiment

from .comparison import changes
from .formats import NEED_FRAMEWORK, Description, constant_text, loaded_modules, member_at, sources

PACKAGES = ("consensus", "fl", "node", "storage")

SECTIONS = ("commands", "settings", "environment", "python")

SETTINGS_FILES = (
    "node.tasks.task_file.Order",
    "node.founding.network_file.NetworkFile",
    "node.privacy.policy.Policy",
    "node.data.recipes.Approval",
)
"""Models of the task file, network.toml, dataset policies and recipe approvals, described from 0.3.0 on."""

MISSING = object()

PLAIN = (int, float, bool, str, bytes, Path)
"""Types that are held by name; of others, which grow and are renamed, only that there is a value."""


def describe_surface(released: Iterable[str] | None = None) -> Description:
    """The surface of the `bflnode` that is imported; of its public names only those in `released`, if that is given."""
    variables = {name for source in sources() for name in re.findall(r'"(BFLNODE_[A-Z_]*[A-Z])"', source)}
    models = (Configuration, Experiment, *filter(None, map(member_at, SETTINGS_FILES)))
    return {
        "commands": dict(_commands(bflnode, "bflnode")),
        "settings": {model.__name__: _settings(model.model_json_schema()) for model in models},
        "environment": dict.fromkeys(sorted(variables), True),
        "python": {path: _described(path, member, released is not None) for path, member in _public(released)},
    }


def surface_changes(released: Description, present: Description) -> dict[str, str]:
    """What of the released surface is gone or has another type or default, by its path.

    Anything may be new but what an old call doesn't give: a required option, argument, setting or parameter. What was
    required may be optional, an upper limit may rise, and a lower one may fall.
    """

    def may_add(path: str, value: Any) -> bool:
        if path.startswith("/python/") and isinstance(value, str) and re.match(r"(\d+|named)\b", value):
            return " = " in value
        return not (isinstance(value, dict) and value.get("required") is True) or is_other_spelling(path, value)

    def is_other_spelling(path: str, option: Description) -> bool:
        """Whether a released spelling sets the same option; all spellings share one description object."""
        command = path.removeprefix("/commands/").removesuffix("/options")
        spellings = released["commands"].get(command, {}).get("options", ())
        return any(present["commands"][command]["options"].get(name) is option for name in spellings)

    found = dict(changes({section: released[section] for section in SECTIONS}, present, may_add))
    return {path: what for path, what in found.items() if not _accepts_more(path, what)}


def _accepts_more(path: str, change: str) -> bool:
    """Whether every input that was valid still is: a value is no longer required, or its range has widened."""
    if path.endswith(("/max", "/maxItems")) and (limits := re.fullmatch(r"(\d+) is now (\d+)", change)):
        return int(limits[2]) > int(limits[1])
    if path.endswith("/minimum") and (limits := re.fullmatch(r"(\d+) is now (\d+)", change)):
        return int(limits[2]) < int(limits[1])
    if re.fullmatch(r"'(\w+)(?: bytes)?((?: = .*)?)' is now '\1 bytes-like\2'", change):
        return True  # a parameter takes views as well; older descriptions leave that union unnamed
    return path.endswith("/required") and change == "True is gone"


def _commands(command: click.Command, path: str) -> Iterator[tuple[str, Description]]:
    context = click.Context(command)
    described: Description = {"arguments": [], "options": {}}
    for parameter in command.get_params(context):
        facts = parameter.to_info_dict()
        kept = {name: facts.get(name) or None for name in ("required", "multiple", "envvar", "is_flag")}
        kept |= {"default": facts["default"], "nargs": None if facts["nargs"] == 1 else facts["nargs"]}
        kind = {name: value for name, value in facts["type"].items() if name in ("name", "min", "max")}
        choices = {"choices": dict.fromkeys(map(str, facts["type"].get("choices", ())), True)}
        whole = {name: value for name, value in (kept | kind | choices).items() if value is not None and value != {}}
        if isinstance(parameter, click.Argument):
            described["arguments"].append(whole)
        described["options"] |= dict.fromkeys([name for name in parameter.opts if name.startswith("-")], whole)
        described["options"] |= dict.fromkeys(parameter.secondary_opts, whole | {"turns_off": True})
    yield path, described
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            assert found is not None, "a listed verb is there"
            yield from _commands(found, f"{path} {name}")


def _settings(schema: Mapping[str, Any], prefix: str = "", models: Mapping[str, Any] | None = None) -> Description:
    """Settings by their path in the file, each with type, bounds, choices and default."""
    models = schema.get("$defs", {}) if models is None else models
    found: Description = {}
    for name, facts in schema["properties"].items():
        if (nested := _model(facts)) and "properties" in models[nested]:
            found |= _settings(models[nested], f"{prefix}{name}.", models)
            continue
        kept = {key: value for key, value in facts.items() if key not in ("title", "description", "enum")}
        choices = {"choices": dict.fromkeys(map(str, facts["enum"]), True)} if "enum" in facts else {}
        found[f"{prefix}{name}"] = kept | choices | ({"required": True} if name in schema.get("required", ()) else {})
    return found


def _model(facts: Mapping[str, Any]) -> str:
    """The name of the model that a setting is, or holds several of."""
    inner = [facts, facts.get("items", {}), *facts.get("anyOf", ())]
    return next((part["$ref"].rpartition("/")[2] for part in inner if "$ref" in part), "")


def is_private(path: str) -> bool:
    """Whether a part of a dotted path starts with an underscore; special names such as `__version__` are public."""
    return any(part.startswith("_") and not part.endswith("__") for part in path.split("."))


def _public(released: Iterable[str] | None) -> Iterator[tuple[str, Any]]:
    unimportable = set(_framework_paths())
    declared = filterfalse(is_private, chain(_declared_paths(), unimportable))
    for path in declared if released is None else released:
        if path in unimportable:
            yield path, None
        elif (member := member_at(path, MISSING)) is not MISSING:
            yield path, member


def _framework_paths() -> Iterator[str]:
    """The public names of the modules that need Flower or NVFlare, read from their source."""
    for modules, folder in product(NEED_FRAMEWORK, importlib.import_module("bflnode.fl").__path__):
        package, _, prefix = modules.rpartition(".")
        for file in Path(folder, *package.split(".")[1:]).glob(f"{prefix}*.py"):
            yield from (f"{package}.{file.stem}.{name}" for name in public_names(file.read_text()))


def _declared_paths() -> Iterator[str]:
    root = importlib.import_module("bflnode")
    places = {*PACKAGES, *(found.name for found in pkgutil.iter_modules(root.__path__))} - {"_compat"}
    for module in (root, *loaded_modules(sorted(places))):
        if module.__file__ is not None:
            names = public_names(Path(module.__file__).read_text()) | {*vars(module).get("__all__", ())}
            yield from (f"{module.__name__}.{name}".removeprefix("bflnode.") for name in names)
    for module_path, retired in member_at("_compat.retired.RETIRED", {}).items():
        yield from (f"{module_path}.{name}" for name in retired if not name.startswith("_"))


def public_names(source: str) -> set[str]:
    """The public names that a module defines, or re-exports with `import x as x`.

    They come from the source, because the `__module__` of a click command, a logger or an alias names another module.
    """
    names = {one.get_name() for one in symtable.symtable(source, "module", "exec").get_symbols() if one.is_assigned()}
    names |= {one.name for one in ast.walk(ast.parse(source)) if isinstance(one, ast.alias) and one.asname == one.name}
    return {name for name in names if not name.startswith("_") or name == "__version__"}


def _described(path: str, member: Any, is_whole: bool) -> Any:
    if isinstance(member, click.Command):
        return {"command": member.name}
    is_ours = str(getattr(member, "__module__", "")).startswith("bflnode")
    if is_ours and isinstance(member, type):
        return _class(member, is_whole)
    if is_ours and inspect.isroutine(member):
        return _signature(member)
    decides = path.startswith("fl.") and isinstance(member, int | float | str | bytes)
    return constant_text(member, {}) if decides else "value"


def _class(kind: type, is_whole: bool) -> Description:
    """The constructor's parameters and the members of a class and its private bases; if `is_whole`, of all bases."""
    found: Description = {} if issubclass(kind, Enum) else {"()": _signature(kind)}
    for parent in reversed(kind.__mro__):
        has_own_description = parent is not kind and not is_private(f"{parent.__module__}.{parent.__name__}")
        if parent.__module__.startswith("bflnode.") and (is_whole or not has_own_description):
            found |= {name: _member(value) for name, value in vars(parent).items() if not name.startswith("_")}
            found |= dict.fromkeys(_attributes(parent) - found.keys(), "value")
    return found


def _attributes(kind: type) -> set[str]:
    """Public attributes that a class declares, or that its constructor sets."""
    code = getattr(vars(kind).get("__init__"), "__code__", None)
    stored = [step.argval for step in dis.get_instructions(code) if step.opname == "STORE_ATTR"] if code else []
    return {name for name in (*vars(kind).get("__annotations__", ()), *stored) if not name.startswith("_")}


def _member(value: Any) -> Any:
    if isinstance(value, Enum):
        return f"is {value.value!r}"
    function = getattr(value, "__func__", value)
    return _signature(function) if isinstance(function, types.FunctionType) else "value"


def _signature(function: Callable[..., Any]) -> Any:
    """Parameters by name, each with its place, type and default."""
    try:
        signature = inspect.signature(function)
    except ValueError:  # built in, as the constructor of most exceptions is
        return {}
    found = {}
    parameters = [parameter for name, parameter in signature.parameters.items() if name not in ("self", "cls")]
    for place, parameter in enumerate(parameters):
        is_named = parameter.kind is inspect.Parameter.KEYWORD_ONLY
        is_variadic = parameter.kind in (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
        text = "any" if is_variadic else "named" if is_named else str(place)
        is_buffer = parameter.annotation == bytes | memoryview
        text += " bytes-like" if is_buffer else f" {_type(parameter.annotation)}".rstrip()
        has_default = parameter.default is not inspect.Parameter.empty
        found[parameter.name] = f"{text} = {_default(parameter.default)}" if has_default else text
    returned = "awaits " * inspect.iscoroutinefunction(function) + _type(signature.return_annotation)
    return found | ({"return": returned.strip()} if returned.strip() else {})


def _type(annotation: Any) -> str:
    """The name of a plain type, nothing for others."""
    while isinstance(annotation, NewType) or get_origin(annotation) is Annotated:
        annotation = annotation.__supertype__ if isinstance(annotation, NewType) else get_args(annotation)[0]
    return annotation.__name__ if annotation in PLAIN else ""


def _default(value: Any) -> str:
    return (constant_text(value, {}) if not isinstance(value, type) else "") or ("None" if value is None else "…")
