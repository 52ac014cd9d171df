"""A release promises every public name for good, so a new module is private, and a public module exports from it."""

import re
import subprocess
import sys
from importlib import import_module
from inspect import isroutine
from pathlib import Path

import pytest

from .formats import loaded_modules
from .released import PACKAGES, RELEASES, REPOSITORY, has
from .surface import describe_surface, is_private

PUBLIC_MODULES = ("", "client", "datasets", "methods", "models", "studies")


def exports():
    modules = {name: import_module(f"bflnode.{name}".rstrip(".")) for name in PUBLIC_MODULES}
    return {
        f"{place}.{name}".lstrip("."): getattr(module, name)
        for place, module in modules.items()
        for name in module.__all__
    }


def is_method(member):
    return isroutine(member) or isinstance(member, property)


@pytest.mark.skipif(not has(RELEASES[-1]), reason="the git history is missing")
def test_new_modules_and_packages_are_private():
    folders = (*PACKAGES, "package")
    listing = ["git", "ls-tree", "-r", "--name-only", RELEASES[-1], *folders]
    released = set(map(Path, subprocess.check_output(listing, cwd=REPOSITORY, text=True).splitlines()))
    files = {file.relative_to(REPOSITORY) for folder in folders for file in (REPOSITORY / folder).rglob("*.py")}

    assert [file for file in files - released if not is_private(".".join(file.with_suffix("").parts))] == []


def test_a_private_modules_class_that_the_public_api_returns_is_exported():
    exported = list(exports().values())
    members = [
        one for kind in exported if isinstance(kind, type) for base in kind.__mro__ for one in vars(base).values()
    ]
    functions = [getattr(one, "fget", one) for one in (*exported, *members) if is_method(one)]
    returned = {
        word
        for function in functions
        if str(getattr(function, "__module__", "")).startswith("bflnode")
        for word in re.findall(r"\w+", str(getattr(function, "__annotations__", {}).get("return")))
    }
    private = {
        kind
        for module in loaded_modules(PACKAGES)
        for kind in vars(module).values()
        if isinstance(kind, type) and kind.__module__ == module.__name__ and is_private(module.__name__)
    }

    assert [kind for kind in private if kind.__name__ in returned and kind not in exported] == []


@pytest.mark.release
def test_a_release_freezes_a_private_module_only_through_an_export(tmp_path, monkeypatch):
    (tmp_path / "_new.py").write_text("class Base:\n    def inherited(self): ...\n\nclass Kind(Base): ...\n")
    package, models = import_module("bflnode.fl"), import_module("bflnode.models")
    monkeypatch.setattr(package, "__path__", [*package.__path__, str(tmp_path)])
    try:
        monkeypatch.setattr(models, "Kind", import_module("bflnode.fl._new").Kind, raising=False)
        monkeypatch.setattr(models, "__all__", [*models.__all__, "Kind"])
        names = describe_surface()["python"]
    finally:
        del sys.modules["bflnode.fl._new"]

    assert [path for path in names if is_private(path)] == []
    assert "inherited" in names["models.Kind"]
