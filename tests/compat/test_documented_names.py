"""Every name that the last release's user docs show still exists (see `documented_names`)."""

import pkgutil
import re
import sys
from importlib import import_module
from inspect import isclass, isroutine
from typing import is_typeddict

import pytest

from .documented_names import PUBLIC_MODULES, extract, missing, packed, unpacked
from .promises import stored
from .released import LAST_RELEASE

ALLOWED_BREAKS: dict[tuple[str, str], str] = {}
"""The documented names that are gone, with the reason. The changelog has an upgrade step for each."""


def test_documented_names_exist_except_for_the_allowed_breaks():
    documented = unpacked(stored(LAST_RELEASE, "names"))

    assert len(documented) >= 5024
    assert sorted(missing(documented)) == sorted(ALLOWED_BREAKS)


@pytest.mark.parametrize(
    ("kind", "present", "absent"),
    [
        ("python", "bflnode.models:architecture", "bflnode.models:RobustRule"),
        ("python", "bflnode:load_model(trust)", "bflnode:load_model(faith)"),
        ("python", "bflnode.studies:TrainingTask.code", "bflnode.studies:TrainingTask.source"),
        ("command", "wallet", "task purse"),
        ("flag", "chain verify --reexecute", "status --reexecute"),
        ("flag", "--reexecute", "--execute-twice"),
        ("rpc", "round(number)", "round(colour)"),
        ("rpc", "status", "close"),
        ("route", "/readyz", "/steadyz"),
        ("setting", "p2p.port", "storage.port"),
        ("key", "rounds", "laps"),
        ("json", "TaskLine.escrow", "TaskLine.deposit"),
        ("json", "RenamedClass.escrow", "OtherClass.no_such_key"),
        ("metric", "bflnode_problem", "bflnode_no_problem"),
        ("word", "label-flip", "label-flop"),
    ],
)
def test_a_name_that_is_gone_is_found(kind, present, absent):
    entries = {(kind, present), (kind, absent)}

    assert missing(entries) == {(kind, absent)}
    assert unpacked(packed(entries)) == entries


PAGE = """
| method | result |
|---|---|
| `round(number, colour)` | one round; see `--reexecute`, `escrow` and `my_own_column` |

| member of `Results` | content |
|---|---|
| `conf_int()` | as in statsmodels |

```toml
rounds = 3
```
"""


def test_a_pages_names_are_extracted_unless_they_are_the_users_own(tmp_path):
    (tmp_path / "README.md").write_text("")
    generated = extract(tmp_path)
    (tmp_path / "README.md").write_text(PAGE)

    found = extract(tmp_path) - generated

    assert {("flag", "chain verify --reexecute"), ("python", "bflnode:load_model")} <= generated
    assert {entry for entry in found if entry[0] != "word"} == {
        ("rpc", "round"),
        ("rpc", "round(number)"),
        ("flag", "--reexecute"),
        ("python", "bflnode.studies:Results.conf_int"),
        ("key", "rounds"),
    }
    assert (("word", "escrow") in found, ("word", "my_own_column") in found) == (True, False)


UNEXPORTED = {"Fit", "LabelOptions", "TensorRoles"}
"""Classes that 0.12.0 returned without exporting them. Export a new one instead of listing it here."""


def test_a_class_that_the_public_api_returns_is_exported():
    exported = [getattr(module, name) for module in map(import_module, PUBLIC_MODULES) for name in module.__all__]
    members = [one for kind in filter(isclass, exported) for base in kind.__mro__ for one in vars(base).values()]
    functions = [getattr(one, "fget", one) for one in (*exported, *members) if isroutine(one) or type(one) is property]
    ours = [one for one in functions if str(getattr(one, "__module__", "")).startswith("bflnode")]
    returned = {kind for one in ours if not one.__name__.startswith("_") for kind in returned_classes(one)}

    assert {kind.__name__ for kind in returned if kind not in exported and not is_typeddict(kind)} == UNEXPORTED


def returned_classes(function):
    """Our classes in a function's return annotation. One that only type checkers import is not found."""
    scope = vars(sys.modules[function.__module__])
    for word in re.findall(r"[\w.]+", str(getattr(function, "__annotations__", {}).get("return"))):
        kind = pkgutil.resolve_name(word) if word.startswith("bflnode.") else scope.get(word)
        if isclass(kind) and kind.__module__.startswith("bflnode."):
            yield kind
