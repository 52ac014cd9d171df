import importlib
import sys
from importlib.metadata import PackageNotFoundError

import pytest

from bflnode.fl.support.dependencies import REINSTALL_PAIR, unmet_dependency, version_conflict


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Put the metadata of a torch and a torchvision before the real ones."""

    def write(torch, torchvision, requirement="torch"):
        for name, version, needs in (("torch", torch, "sympy"), ("torchvision", torchvision, requirement)):
            (folder := tmp_path / f"{name}-{version}.dist-info").mkdir()
            (folder / "METADATA").write_text(f"Name: {name}\nVersion: {version}\nRequires-Dist: {needs}\n")
        monkeypatch.syspath_prepend(tmp_path)

    return write


@pytest.mark.parametrize(
    ("torch", "requirement", "violated"),
    [
        ("2.9.1", "torch (==2.9.1)", ""),
        ("2.9.1+cpu", "torch==2.9.1", ""),
        ("2.9.1+cpu", "torch==2.9.1+cpu", ""),
        ("2.14.1", "torch (>=2.14)", ""),
        ("2.9.1", "torch", ""),
        ("2.14.1", "torch (==2.9.1)", "torch==2.9.1"),
        ("2.9.1", "torch (>=2.14.0)", "torch>=2.14.0"),
    ],
)
def test_torch_is_compared_with_the_requirement_of_torchvision(install, torch, requirement, violated):
    install(torch, "0.1", requirement)

    assert version_conflict() == (violated and f"torchvision 0.1 requires {violated}, but torch {torch} is installed")


def test_the_installed_pair_has_no_conflict():
    assert version_conflict() == ""


def test_a_torchvision_that_fails_to_import_is_named_with_both_versions(install, tmp_path, monkeypatch):
    (tmp_path / "torchvision.py").write_text("raise RuntimeError('operator torchvision::nms does not exist')")
    install("2.13.0+cpu", "0.29.1")
    monkeypatch.delitem(sys.modules, "torchvision", raising=False)
    with pytest.raises(RuntimeError) as raised:
        importlib.import_module("torchvision")
    wrapped = ModuleNotFoundError("Could not import module 'BertModel'")
    wrapped.__cause__ = raised.value

    assert {unmet_dependency(raised.value), unmet_dependency(wrapped)} == {
        "a torchvision that fits torch 2.13.0+cpu, but torchvision 0.29.1 fails to import "
        f"(operator torchvision::nms does not exist): {REINSTALL_PAIR}"
    }


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ModuleNotFoundError(name="torch.nn"), "torch, which is not installed: pip install torch torchvision"),
        (PackageNotFoundError("scikit-learn"), "scikit-learn, which is not installed: pip install scikit-learn"),
        (ModuleNotFoundError(name="bflnode.nothing"), ""),
        (RuntimeError("torchvision"), ""),
    ],
)
def test_only_packages_that_may_be_left_out_are_reported_as_missing(error, expected):
    assert unmet_dependency(error) == expected
