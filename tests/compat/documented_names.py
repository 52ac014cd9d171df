"""The names that the user docs show: `extract` lists them for a release, and `missing` looks for them in the product.

    kind      entry                       exists if
    python    bflnode.models:Class.f(p)   the public module has the name, the member and the parameter
    command   task publish                the command tree has it, or it is an alias
    flag      task publish --yes          that command has it; without a command, any has
    rpc       round(number)               `answers` requests the method, and the client's method has the parameter
    route     /readyz                     `answers` requests it
    setting   p2p.port                    config.toml takes it
    key       rounds                      a pydantic model, such as that of a task file, has the field
    json      Task.status                 the class has the field; after a renaming, one class has all such fields
    metric    bflnode_height              the source has it, with or without its prefix
    word      anything else in code font  the code, without comments and docstrings, has the word; this is weak

`test_answers.py` makes the requests of `answers` to a real network. Nothing here checks what a name does.
"""

import ast
import importlib
import inspect
import json
import pkgutil
import re
import tomllib
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import click
from click.testing import CliRunner
from pydantic import BaseModel

from bflnode.client import Reader
from bflnode.node.cli.root import bflnode as root_command
from bflnode.node.config.settings import Configuration

from .answers import AFTERWARDS, ROUTES
from .formats import Description

Entry = tuple[str, str]
"""A kind, and a name."""

PUBLIC_MODULES = ("bflnode", *(f"bflnode.{name}" for name in ("client", "datasets", "methods", "models", "studies")))

PACKAGES = ("bflnode", *(f"bflnode.{name}" for name in ("consensus", "fl", "node", "storage")))

SEPARATORS = {"python": ":", "flag": " ", "json": ".", "setting": ".", "command": " "}
"""Where `packed` divides the names of a kind into a group and a last part."""

WORD = r"[A-Za-z_][\w-]*\w|[A-Za-z_]"

FLAG = r"(?<![\w-])--[a-z][a-z0-9-]+"


def packed(entries: Iterable[Entry]) -> Description:
    """The content of `names.json`: by kind and group, the last parts of the names, separated by spaces."""
    groups: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for kind, name in sorted(entries):
        head, separator, last = name.rpartition(SEPARATORS[kind]) if kind in SEPARATORS else (name[0], "", name[1:])
        groups[kind][head + separator].append(last)
    return {kind: {group: " ".join(parts) for group, parts in found.items()} for kind, found in groups.items()}


def unpacked(description: Description) -> set[Entry]:
    """The inverse of `packed`."""
    return {
        (kind, group + last)
        for kind, groups in description.items()
        for group, parts in groups.items()
        for last in parts.split(" ")
    }


def missing(entries: Collection[Entry]) -> set[Entry]:
    """The entries that the imported `bflnode` lacks."""
    documented: dict[str, set[str]] = defaultdict(set)
    for owner, field in (name.split(".") for kind, name in entries if kind == "json"):
        documented[owner].add(field)
    checks: dict[str, Callable[[str], bool]] = {
        "python": _has_python,
        "command": lambda name: name in _commands() or _is_alias(name),
        "flag": _has_flag,
        "rpc": lambda name: _has_member(Reader, name) if "(" in name else name in dict(AFTERWARDS),
        "route": {route.split()[-1] for route in ROUTES}.__contains__,
        "setting": lambda name: _has_setting(Configuration, name.split(".")),
        "key": _model_keys().__contains__,
        "json": lambda name: _has_field(*name.split("."), documented),
        "metric": lambda name: not _words().isdisjoint({name, name.removeprefix("bflnode_")}),
        "word": _words().__contains__,
    }
    return {(kind, name) for kind, name in entries if not checks[kind](name)}


def _has_python(name: str) -> bool:
    module, _, member = name.partition(":")
    owner = importlib.import_module(module)
    with suppress(ImportError):
        importlib.import_module(f"{module}.{member}")  # as `from bflnode import models` does
    return _has_member(owner, member)


def _has_member(owner: Any, name: str) -> bool:
    path, _, parameter = name.removesuffix(")").partition("(")
    for part in path.split("."):
        if not hasattr(owner, part):
            return inspect.isclass(owner) and part in _fields(owner.__name__)  # an attribute of its instances
        owner = getattr(owner, part)
    return not parameter or parameter in inspect.signature(owner).parameters


@cache
def _commands() -> dict[str, set[str]]:
    """The flags of each command by its words; the root has none."""
    found, waiting = {}, [("", root_command)]
    while waiting:
        name, command = waiting.pop()
        context = click.Context(command)
        spellings = (spelling for one in command.params for spelling in (*one.opts, *one.secondary_opts))
        found[name] = {"--help", *(spelling for spelling in spellings if spelling.startswith("-"))}
        words = command.list_commands(context) if isinstance(command, click.Group) else ()
        waiting += ((f"{name} {word}".strip(), command.get_command(context, word)) for word in words)
    return found


def _is_alias(name: str) -> bool:
    """An alias such as `task *` takes any word as an argument, which does not make that word a command."""
    words = name.split()
    expanded = root_command.expand_alias(words)
    groups = {one.rpartition(" ")[0] for one in _commands()}
    is_argument = expanded[-1] == words[-1] and " ".join(expanded[:-1]) in _commands().keys() - groups
    return not is_argument and CliRunner().invoke(root_command, [*words, "--help"]).exit_code == 0


def _has_flag(name: str) -> bool:
    """A group passes its flags on to its default subcommand."""
    command, _, flag = name.rpartition(" ")
    owners = (flags for one, flags in _commands().items() if command in ("", one, one.rpartition(" ")[0]))
    return any(flag in flags for flags in owners)


def _has_setting(model: Any, path: list[str]) -> bool:
    field = getattr(model, "model_fields", {}).get(path[0])
    return field is not None and (len(path) == 1 or _has_setting(field.annotation, path[1:]))


@cache
def _files(suffix: str) -> dict[str, str]:
    """The product's files with a suffix, by their dotted names."""
    return {
        ".".join((package, *file.relative_to(folder).with_suffix("").parts)): file.read_text(encoding="utf-8")
        for package in PACKAGES
        for folder in map(Path, importlib.import_module(package).__path__)
        for file in (folder.glob if package == "bflnode" else folder.rglob)(f"*{suffix}")
    }


@cache
def _nodes() -> list[ast.AST]:
    return [node for text in _files(".py").values() for node in ast.walk(ast.parse(text))]


@cache
def _words() -> set[str]:
    docstrings = {node.value for node in _nodes() if isinstance(node, ast.Expr)}
    texts = [*_files(".html").values()]
    for node in _nodes():
        if node not in docstrings:
            texts += (value for _, value in ast.iter_fields(node) if isinstance(value, str))
    text = " ".join(texts)
    return {*re.findall(WORD, text), *re.findall(r"\w+", text)}


@cache
def _classes() -> dict[str, list[ast.ClassDef]]:
    found = defaultdict(list)
    for node in _nodes():
        if isinstance(node, ast.ClassDef):
            found[node.name].append(node)
    return dict(found)


@cache
def _fields(name: str) -> frozenset[str]:
    """The attributes that the classes of a name, or their bases, declare or assign to `self`."""
    found = set()
    for kind in _classes().get(name, ()):
        found |= _declared_fields(kind)
        found |= {node.attr for node in ast.walk(kind) if isinstance(node, ast.Attribute) and _is_own_store(node)}
        bases = {ast.unparse(base).partition("[")[0].rpartition(".")[2] for base in kind.bases} - {name}
        found = found.union(*map(_fields, bases))
    return frozenset(found)


def _declared_fields(kind: ast.ClassDef) -> set[str]:
    return {ast.unparse(one.target) for one in kind.body if isinstance(one, ast.AnnAssign)}


def _is_own_store(node: ast.Attribute) -> bool:
    return isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"


def _has_field(owner: str, field: str, documented: Mapping[str, set[str]]) -> bool:
    if owner in _classes():
        return field in _fields(owner)
    return any(documented[owner] <= _fields(name) for name in _classes())


@cache
def _model_keys() -> set[str]:
    for module, text in _files(".py").items():
        if re.search(r"^from pydantic import", text, re.MULTILINE):
            importlib.import_module(module.removesuffix(".__init__"))
    keys, waiting = set(), [BaseModel]
    while waiting:
        model = waiting.pop()
        waiting += model.__subclasses__()
        if model.__module__.startswith("bflnode."):
            keys |= {field.alias or name for name, field in model.model_fields.items()}
    return keys


def extract(root: Path) -> set[Entry]:
    """The names in a checkout's user docs and examples that the imported `bflnode` has; the others are users' own."""
    files = [root / "README.md", *(root / "docs").rglob("*.md"), *(root / "examples").rglob("*.*")]
    found = {("flag", f"{name} {flag}".strip()) for name, flags in _commands().items() for flag in flags - {"--help"}}
    found |= {("command", name) for name in _commands() if name}  # the manual's site lists all, with their flags
    found |= {("python", f"{name}:{one}") for name in PUBLIC_MODULES for one in pkgutil.resolve_name(name).__all__}
    for file in files:
        if file.suffix in (".md", ".py", ".toml", ".ipynb") and "internals" not in file.relative_to(root).parts:
            text = file.read_text(encoding="utf-8")
            if file.suffix == ".ipynb":
                text = "\n".join("".join(cell["source"]) for cell in json.loads(text)["cells"])
            text = text if file.suffix == ".md" else f"```{'toml' if file.suffix == '.toml' else 'python'}\n{text}```"
            found |= {*_in_tables(text), *_in_blocks(text), *_in_spans(text), *_in_linked_source(root, text)}
    return found - missing(found)


def _in_tables(text: str) -> Iterator[Entry]:
    """The first column of a reference table has names or calls, and its heading says of what."""
    kinds = {"method": "rpc", "setting": "setting", "endpoint": "route", "command": "command", "typed": "command"}
    for heading, rows in re.findall(r"^\| (.*?) \|.*\n\|--.*\n((?:\|.*\n)+)", text, re.MULTILINE):
        owner = heading.rpartition(" ")[2].strip("`")
        prefixes = [f"{owner}:"] if owner in PUBLIC_MODULES else [f"{one}:{owner}." for one in PUBLIC_MODULES]
        for span in re.findall(r"`(?:GET )?([^`]+)`", " ".join(re.findall(r"^\| (.*?) \|", rows, re.MULTILINE))):
            name, _, arguments = span.partition("(")
            names = [name, *(f"{name}({one})" for one in re.findall(r"(?:^|, )\**(\w+)", arguments))]
            if heading in kinds:
                yield from ((kinds[heading], one) for one in names)
            elif heading == "key":
                yield "key", name.rpartition(".")[2]
            elif re.fullmatch(r"[\w.]+", name):
                yield from (("python", prefix + one) for prefix in prefixes for one in names)


def _in_blocks(text: str) -> Iterator[Entry]:
    for block in re.findall(r"```python\n(.*?)```", text, re.DOTALL):
        yield from (("word", word) for word in re.findall(r"(?<=\.)[A-Za-z_]\w*|(?<=def )\w+|\w+(?==[^=])", block))
    for block in re.findall(r"```toml\n(.*?)```", text, re.DOTALL):
        with suppress(tomllib.TOMLDecodeError):
            yield from (("key" if key in _model_keys() else "word", key) for key in _keys(tomllib.loads(block)))


def _keys(value: object) -> Iterator[str]:
    """The keys of a TOML document, without the user's own names of columns, classes and levels."""
    for key, inner in value.items() if isinstance(value, dict) else ():
        yield key
        for item in () if key in ("columns", "classes", "levels") else inner if isinstance(inner, list) else [inner]:
            yield from _keys(item)


def _in_spans(text: str) -> Iterator[Entry]:
    yield from (("metric", name) for name in re.findall(r"\bbflnode_[a-z_]+", text))
    for span in re.findall(r"`([^`]+)`", re.sub(r"```.*?```", "", text, flags=re.DOTALL)):
        yield from (("flag", flag) for flag in re.findall(FLAG, span))
        if not span.startswith("bflnode "):
            yield from (("word", word) for word in re.findall(WORD, re.sub(FLAG, "", span)) if len(word) > 1)


def _in_linked_source(root: Path, text: str) -> Iterator[Entry]:
    """Some pages link to the source for the keys of JSON answers, and for the hyperparameters of methods."""
    for target in re.findall(r"\]\((?:\.\./)*((?:node|fl)/[^)#]*)", text):
        place = root / target
        for file in place.glob("*_types.py" if place.name == "api" else "*.py") if place.is_dir() else [place]:
            for kind in (one for one in ast.parse(file.read_text()).body if isinstance(one, ast.ClassDef)):
                is_method = any(ast.unparse(one).startswith("name = ") for one in kind.body)
                if is_method or not (kind.decorator_list or any(isinstance(one, ast.FunctionDef) for one in kind.body)):
                    yield from (("json", f"{kind.name}.{field}") for field in _declared_fields(kind))
