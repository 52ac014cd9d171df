"""`.ci/cache`, on small clones whose environments have only bflnode's import hook and one module."""

import os
import shutil
import subprocess
import sys
import venv

import pytest

from tests.installation import PACKAGES, ROOT

PACKAGES_FOLDER = f".venv/lib/python3.{sys.version_info.minor}/site-packages"
KEY_FILES = ("constraints.txt", "pyproject.toml", "Makefile", ".ci/run", ".ci/install-packages")

FINDER = """
import importlib.util, sys
class Finder:
    def find_spec(name, path=None, target=None):
        if name in MAPPING:
            return importlib.util.spec_from_file_location(name, MAPPING[name] + "/__init__.py")
sys.meta_path.insert(0, Finder)
"""


def clone(folder):
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    for name in KEY_FILES:
        shutil.copy(ROOT / name, folder / name)
    for name in ("package", *PACKAGES):
        (folder / name).mkdir()
        (folder / name / "__init__.py").touch()
    return folder


def cache(folder, *words):
    """The script's complaint; empty if it succeeds."""
    variables = {"PATH": os.environ["PATH"], "PYTHON": sys.executable, "BFLNODE_CI_CACHE": folder.with_name("cache")}
    done = subprocess.run([folder / ".ci/cache", *words], env=variables, capture_output=True, text=True, check=False)
    return done.stderr or "failed" if done.returncode else ""


@pytest.fixture
def first(tmp_path):
    """A clone that has saved its environment."""
    folder = clone(tmp_path / "first")
    venv.create(folder / ".venv", symlinks=True)
    mapping = {"bflnode": f"{folder}/package"} | {f"bflnode.{name}": f"{folder}/{name}" for name in PACKAGES}
    (folder / PACKAGES_FOLDER / "__editable___finder.py").write_text(f"MAPPING = {mapping}{FINDER}")
    (folder / PACKAGES_FOLDER / "__editable__.pth").write_text("import __editable___finder")
    (folder / PACKAGES_FOLDER / "library.py").write_text("VALUE = 1")
    (folder / ".venv/bin/bflnode").write_text(f"#!{folder}/.venv/bin/python")
    (folder / ".venv/.installed").touch()
    assert (cache(folder, "check"), cache(folder, "save", "full", ".venv")) == ("", "")
    return folder


@pytest.fixture
def other(first):
    return clone(first.with_name("other"))


def test_a_restored_environment_runs_the_code_of_its_own_clone(first, other):
    shutil.copytree(first / ".venv", other / ".venv", symlinks=True)
    assert f"imports bflnode from {first}/package" in cache(other, "check")

    assert cache(other, "restore", "full", ".venv") == ""

    assert (cache(other, "check"), cache(first, "check")) == ("", "")
    assert (other / ".venv/.installed").stat().st_mtime_ns >= (other / "pyproject.toml").stat().st_mtime_ns


def test_only_bytecode_is_added_after_the_tests(first, other):
    (first / PACKAGES_FOLDER / "added.py").touch()
    subprocess.run([first / ".venv/bin/python", "-I", "-c", "import added, library"], check=True)
    (first / PACKAGES_FOLDER / "library.py").unlink()

    assert (cache(first, "add-bytecode", "full"), cache(other, "restore", "full", ".venv")) == ("", "")

    found = sorted(path.name for path in (other / PACKAGES_FOLDER).rglob("[al]*"))
    assert found == [f"library.{sys.implementation.cache_tag}.pyc", "library.py"]


def test_compiled_tests_come_back_only_beside_their_source(first, other):
    names = ("tests/__pycache__/test_a.cpython-311-pytest-9.pyc", ".hypothesis/constants/0a")
    left_out = ("tests/__pycache__/test_a.cpython-311.pyc", "tests/gone/__pycache__/test_b.cpython-311-pytest-9.pyc")
    for path in (*(first / name for name in (*names, *left_out)), other / "tests/test_a.py"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()

    assert (cache(first, "save-tests"), cache(other, "restore-tests")) == ("", "")

    assert tuple(name for name in (*names, *left_out) if (other / name).exists()) == names


@pytest.mark.parametrize("damage", ["written into", "half written"])
def test_a_damaged_entry_is_discarded(first, other, damage):
    [entry] = first.parent.glob("cache/*/full")
    if damage == "written into":
        (first / PACKAGES_FOLDER / "library.py").write_text("VALUE = 2")
    else:
        (entry / "manifest").unlink()

    assert "discarded" in cache(other, "restore", "full", ".venv")

    assert (entry.exists(), (other / ".venv").exists()) == (False, False)


@pytest.mark.parametrize("name", KEY_FILES)
def test_a_change_to_a_file_that_fills_the_cache_empties_it(other, name):
    with (other / name).open("a") as file:
        file.write("# changed\n")

    assert "no entry" in cache(other, "restore", "full", ".venv")

    assert [path.name for path in other.with_name("cache").iterdir()] == ["lock"]


def test_an_unwritable_cache_leaves_the_environment_alone(first):
    shutil.rmtree(first.with_name("cache"))
    first.with_name("cache").touch()

    for verb in ("save", "restore"):
        assert "cannot lock" in cache(first, verb, "full", ".venv")

    assert cache(first, "check") == ""
