"""pyproject.toml declares every package that the source imports, each with a lower bound."""

import ast
import re
import sys
from functools import cache
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.installation import PACKAGES, ROOT, USER_EXTRAS, declared_requirements, validator_requirements
from tests.lowest_versions import FURTHER_TESTS, QUICK_TESTS, TORCH_PACKAGES, TORCH_TESTS, lowest_pin, lowest_pins

OPTIONAL_MODULES = ("dicom", "dicom_header", "dicom_pixels", "scoring.event_files")
"""Modules that need an extra as a whole. Other modules may import them only inside functions."""

providers = cache(packages_distributions)


def needs_extra(path):
    return path.stem in OPTIONAL_MODULES or f"{path.parent.name}.{path.stem}" in OPTIONAL_MODULES


def imports(node, *, is_deferred=False):
    """Yield each absolute import, and whether it is deferred: inside a function, or only for type checking."""
    match node:
        case ast.Import(names=names):
            yield from ((alias.name, is_deferred) for alias in names)
        case ast.ImportFrom(module=name, level=0):
            yield name, is_deferred
        case ast.Call(
            func=ast.Name(id="import_module") | ast.Attribute(attr="import_module"), args=[ast.Constant(value=name)]
        ):
            yield name, is_deferred
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.If(test=ast.Name(id="TYPE_CHECKING")):
            is_deferred = True
    for child in ast.iter_child_nodes(node):
        yield from imports(child, is_deferred=is_deferred)


@cache
def declared_names(extras):
    return {canonicalize_name(requirement.name) for requirement in declared_requirements(extras)}


def undeclared_imports(source, is_optional=False):
    """Imported packages that no requirement provides. An extra covers only deferred imports."""
    return {
        package
        for name, is_deferred in imports(ast.parse(source), is_deferred=is_optional)
        if (package := name.partition(".")[0]) != "bflnode"
        and package not in sys.stdlib_module_names
        and declared_names(USER_EXTRAS if is_deferred else ()).isdisjoint(
            map(canonicalize_name, providers().get(package, [package]))
        )
    }


@pytest.mark.slow
def test_every_import_of_the_source_is_declared():
    files = [path for name in (*PACKAGES, "package") for path in (ROOT / name).rglob("*.py")]
    undeclared = {
        (path.parent, name) for path in files for name in undeclared_imports(path.read_bytes(), needs_extra(path))
    }
    eager = re.compile(rf"^(from|import) .*\b({'|'.join(OPTIONAL_MODULES)})\b", re.MULTILINE)

    assert [path for path in files if not needs_extra(path) and eager.search(path.read_text())] == []

    # The runner is executed by a recipe's own interpreter, which brings Flower, NVFlare or the recipe module.
    of_runner = {(ROOT / "fl/recipes/runner", name) for name in ("flwr", "nvflare", "recipe")}
    # Stored graphs and Hugging Face datasets are rebuilt only for a user who has given one, and so has their library.
    of_users_data = {(ROOT / "fl/data", name) for name in ("torch_geometric", "datasets")}
    assert undeclared == of_runner | of_users_data | {(ROOT / "fl/recipes", "recipe")}


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import os, PIL.Image\nfrom . import sibling", set()),
        ("from joblib.memory import Memory", {"joblib"}),
        ("importlib.import_module('sympy')", {"sympy"}),
        ("import pydicom", {"pydicom"}),
        ("def read():\n import pydicom, openpyxl", {"openpyxl"}),
    ],
)
def test_the_scan_finds_transitive_optional_and_test_only_packages(source, expected):
    assert undeclared_imports(source) == expected


def test_every_requirement_has_a_lower_bound_and_allows_the_tested_version():
    pins = [line.split("==") for line in (ROOT / "constraints.txt").read_text().splitlines() if "==" in line]
    tested = {canonicalize_name(name): version for name, version in pins}

    for requirement in declared_requirements(USER_EXTRAS):
        assert lowest_pin(requirement).partition("==")[2] in requirement.specifier
        assert tested[canonicalize_name(requirement.name)] in requirement.specifier, requirement


def test_the_lowest_pin_is_the_lower_bound():
    assert lowest_pin(Requirement("hypercorn[trio]>=0.17,<1")) == "hypercorn==0.17"
    with pytest.raises(ValueError, match="needs exactly one lower bound"):
        lowest_pin(Requirement("click<9"))


def test_only_the_torch_run_installs_the_lowest_torch():
    assert [pin.partition("==")[0] for pin in lowest_pins(is_quick=False, is_torch=True)] == list(TORCH_PACKAGES)
    for is_quick in (True, False):
        assert [pin for pin in lowest_pins(is_quick=is_quick, is_torch=False) if "torch" in pin] == []


def test_a_validator_has_the_declared_requirements_except_those_for_training():
    left_out = (*TORCH_PACKAGES, "scikit-learn")

    assert validator_requirements() == [one for one in declared_requirements() if one.name not in left_out]


def test_the_tests_selected_for_the_lowest_versions_exist():
    assert [name for name in QUICK_TESTS + FURTHER_TESTS + TORCH_TESTS if not (ROOT / "tests" / name).exists()] == []
