"""Describes what is hashed, signed, sent or stored: records with their bounds, enums, transactions, tags, constants.

Records, enums and constants are described under their own names, so their modules may move. After renaming one, rename
it in every `formats.json` too.
"""

import ast
import importlib
import pkgutil
import re
import struct
import types
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import MISSING, fields
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from bflnode.consensus.chain.transaction import BODIES, FREE_KINDS, ROUND_KINDS
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import FIXED_SIZES, AccountId, AtMost, Between
from bflnode.consensus.state.tree import Cell, Table

from .comparison import changes

PLACES = ("consensus", "storage", "node.p2p.messages")
"""Packages and modules whose records, enums and constants are formats."""

TAGGED = ("tagged_hash", "salts_hash", "derive_salt", "sign", "verify", "signed_message")
"""Functions whose first text is the tag of what is hashed, or the kind of what is signed."""

GROWING_ENUMS = ("Kind", "Method", "ActionKind")
"""Enums of what is signed that may gain members, because a chain's edition says which members are valid."""

GENESIS_RECORDS = ("Genesis", "PackedTask")
"""The genesis holds the second as bytes, so no field's type leads to it."""

NAMESAKES = " | "
"""Separates the values of constants that have the same name in different modules."""

PROSE = re.compile(r"[A-Za-z]{2,}[,:;.]? [a-z]+[,:;.]? [a-z]{2,}")
"""Three words in a row: a text for people, whose wording is not frozen."""

Description = dict[str, Any]
"""What JSON can hold."""


def describe_formats() -> Description:
    """The formats of the `bflnode` that is imported."""
    modules = list(loaded_modules(PLACES))
    classes = {member for module in modules for member in vars(module).values() if _is_our_class(member)}
    records = _by_name({kind for kind in classes if issubclass(kind, Record) and kind is not Record})
    enums = _by_name({kind for kind in classes if issubclass(kind, Enum)})
    names = {kind: name for name, kind in (records | enums).items()}
    constants: dict[str, set[str]] = {}
    for module in modules:
        for name in _constant_names(module):
            if text := constant_text(getattr(module, name), names):
                constants.setdefault(name, set()).add(text)
    return {
        "records": {name: [_field(kind, field, names) for field in fields(kind)] for name, kind in records.items()},
        "enums": {name: members(kind) for name, kind in enums.items()},
        "transactions": {
            str(int(kind)): {
                "name": kind.name,
                "body": names[body],
                "has_nonce": kind not in FREE_KINDS,
                "is_of_round": kind in ROUND_KINDS,
            }
            for kind, body in BODIES.items()
        },
        "tags": dict.fromkeys(sorted(_tags()), True),
        "constants": {name: NAMESAKES.join(sorted(texts)) for name, texts in constants.items()},
    }


def format_changes(released: Description, present: Description) -> dict[str, str]:
    """What of the released formats is no longer so, by its path.

    What is signed, sent or written to a file is closed: an old node refuses whatever is new in it. Records that only
    the genesis and the state hold may grow at the end by fields with a default, and their enums by members. So may
    the fields of state records that a transaction brings in, since the chain's edition decides which transactions are
    valid. A constant that lists kinds or protocols may gain new ones.
    """
    records = released["records"]
    values = [text for texts in released["constants"].values() for text in texts.split(NAMESAKES)]
    tables = [text.split()[-1] for text in values if text.startswith(("Table ", "Cell "))]
    held = _reached({*tables, *GENESIS_RECORDS} & records.keys(), records)
    closed = _reached(records.keys() - held, records)
    closed_enums = {field["kind"] for path in closed for field in records[path]} - {*GROWING_ENUMS}
    bodies = {transaction["body"] for transaction in released["transactions"].values()}
    in_rounds = {one["body"] for one in released["transactions"].values() if one["is_of_round"]}
    closed -= held - _reached((records.keys() - held - bodies) | in_rounds, records) - bodies

    def may_add(path: str, value: Any) -> bool:
        _, section, *place = f"{path}//".split("/")[:4]
        if section == "records" and place[0]:
            return place[0] not in closed and not place[1] and "default" in value
        return section != "enums" or place[0] not in closed_enums

    grown = {
        path: text
        for path, text in released["constants"].items()
        if set(text.split(NAMESAKES)) < set((now := present["constants"].get(path, "")).split(NAMESAKES))
        or _has_only_new_members(text, now, released)
    }
    return dict(changes(released, present | {"constants": present["constants"] | grown}, may_add))


def _has_only_new_members(before: str, now: str, released: Description) -> bool:
    """Whether a set or tuple differs only by added transaction kinds or protocols that the release did not have."""
    old, new = (text.removeprefix("set of ").strip("()").split(", ") for text in (before, now))
    kinds = released["enums"]["Kind"]
    known = {*old, *released["constants"].values(), *(f"Kind.{name}" for name in kinds)}
    return old != new and old == [item for item in new if item in known or not item.startswith(("Kind.", "'/bflnode/"))]


def _reached(paths: Iterable[str], records: Description) -> set[str]:
    """These records and all that they hold."""
    found: set[str] = set()
    waiting = list(paths)
    while waiting:
        path = waiting.pop()
        if path not in found:
            found.add(path)
            waiting += [word for field in records[path] for word in field["kind"].split() if word in records]
    return found


def loaded_modules(places: Iterable[str]) -> Iterator[types.ModuleType]:
    """These modules of ours, and all that are in them, imported."""
    for place in places:
        parent = importlib.import_module(f"bflnode.{place}")
        yield parent
        for found in pkgutil.walk_packages(getattr(parent, "__path__", ()), f"{parent.__name__}."):
            yield importlib.import_module(found.name)


def _is_our_class(member: object) -> bool:
    return isinstance(member, type) and member.__module__.startswith("bflnode.")


def _by_name(classes: set[Any]) -> dict[str, Any]:
    namesakes = [name for name, count in Counter(kind.__name__ for kind in classes).items() if count > 1]
    assert not namesakes, f"records and enums need unique names, but several are called {namesakes}"
    return {kind.__name__: kind for kind in classes}


def _constant_names(module: types.ModuleType) -> list[str]:
    """The constants that a module itself declares."""
    assert module.__file__ is not None, "our packages have files"
    declared = [
        name.id
        for statement in ast.parse(Path(module.__file__).read_text()).body
        if isinstance(statement, ast.Assign | ast.AnnAssign)
        for target in (statement.targets if isinstance(statement, ast.Assign) else [statement.target])
        for name in ast.walk(target)
        if isinstance(name, ast.Name)
    ]
    return [name for name in declared if re.fullmatch(r"[A-Z][A-Z0-9_]+", name)]


def members(kind: type[Enum]) -> dict[str, int | str]:
    """Members of an enum with their values."""
    return {name: member.value for name, member in kind.__members__.items()}


def constant_text(value: Any, names: dict[Any, str]) -> str:
    """A constant as text, or nothing for what has no value of its own, such as a function."""
    if isinstance(value, Table | Cell):
        key = value.prefix if isinstance(value, Table) else value.key
        return f"{type(value).__name__} {key!r} of {names[value.record_type]}"
    if isinstance(value, struct.Struct):
        return f"Struct {value.format}"
    if isinstance(value, Enum):
        return f"{type(value).__name__}.{value.name}"
    if isinstance(value, frozenset):
        return f"set of {', '.join(sorted(constant_text(item, names) for item in value))}"
    if isinstance(value, tuple):
        return f"({', '.join(constant_text(item, names) for item in value)})"
    if isinstance(value, str) and PROSE.search(value):
        return "prose"
    return repr(value) if isinstance(value, int | float | str | bytes) else ""


def _field(record: type, field: Any, names: dict[Any, str]) -> Description:
    kind = kind_text(get_type_hints(record, include_extras=True)[field.name], names)
    described = {"name": field.name, "kind": kind}
    return described if field.default is MISSING else described | {"default": constant_text(field.default, names)}


def kind_text(kind: Any, names: dict[Any, str]) -> str:
    """An annotation of a record's field in words: what is allowed on the wire."""
    if kind in names:
        return names[kind]
    if kind in FIXED_SIZES:
        return "account" if kind is AccountId else f"{FIXED_SIZES[kind]} bytes"
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Annotated:
        inner, bound = arguments
        if isinstance(bound, Between):
            return f"integer from {bound.low} to {bound.high}"
        assert isinstance(bound, AtMost), f"no words for the bound {bound}"
        item = get_args(inner)[0] if get_origin(inner) is tuple else inner
        return f"at most {bound.size} of ( {kind_text(item, names)} )"
    if origin in (Union, types.UnionType):
        (inner, *others) = (item for item in arguments if item is not types.NoneType)
        return "one of several records" if others else f"{kind_text(inner, names)} or nothing"
    if origin is tuple:
        return f"array of ( {' , '.join(kind_text(item, names) for item in arguments)} )"
    return str(kind.__name__)


def sources() -> Iterator[str]:
    """The source of each module of our packages."""
    for package in ("consensus", "fl", "node", "storage"):
        for folder in importlib.import_module(f"bflnode.{package}").__path__:
            yield from (path.read_text() for path in Path(folder).rglob("*.py"))


def _tags() -> Iterator[str]:
    """Tags in our source; what isn't literal in one is a star."""
    for source in sources():
        if re.search(rf"\b({'|'.join(TAGGED)})\(", source):
            yield from _tags_in(ast.parse(source))


def _tags_in(tree: ast.AST) -> Iterator[str]:
    for call in ast.walk(tree):
        if isinstance(call, ast.Call):
            function = call.func.attr if isinstance(call.func, ast.Attribute) else getattr(call.func, "id", "")
            texts = [text for argument in call.args if (text := _literal(argument))]
            if function in TAGGED and texts:
                yield f"{function} {texts[0]}"
        elif isinstance(call, ast.Assign) and getattr(call.targets[0], "id", "") == "PURPOSES":
            # The salts that a signer derives, also for nodes of earlier releases.
            yield from (f"derive_salt {part.value}" for part in ast.walk(call) if isinstance(part, ast.Constant))


def _literal(argument: ast.expr) -> str:
    if isinstance(argument, ast.Constant) and isinstance(argument.value, str):
        return argument.value
    if isinstance(argument, ast.JoinedStr):
        return "".join(_literal(part) or "*" for part in argument.values)
    return ""
