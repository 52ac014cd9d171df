"""How the four folders become `bflnode.…`, and that nothing loads them under another name."""

import importlib
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.installation import PACKAGES, PYPROJECT, ROOT, VALIDATOR_FILE

pytestmark = pytest.mark.slow

FOLDERS = {path.parent for name in PACKAGES for path in (ROOT / name).rglob("*.py")}

PROGRAM = """\
from bflnode.client import Learned, column, connect, read_runs


def best(source: Learned) -> float:
    return float(column(source.journal(), "post_accuracy").max())


with connect("net/node0") as node:
    sizes: list[int] = node.rounds()[0]["clusters"]
    print(sizes, best(node), node.wait_for_round(3)["reward"], node.status()["heigth"])
print([best(run) for run in read_runs("digits")])
"""
"""What a user writes, with one mistake."""

FOLLOWED = """
[mypy]
follow_imports = skip
[mypy-bflnode.client,bflnode.node.api.*,bflnode.node.queries.reader,bflnode.node.experiments.run_reader]
follow_imports = silent
[mypy-bflnode.node.queries.chain_queries,bflnode.node.queries.dispatch,bflnode.node.api.client]
follow_imports = skip
"""
"""Only what such a program meets: all that is behind it takes mypy a minute."""


def test_each_package_is_loaded_from_the_checkout() -> None:
    origins = {name: Path(importlib.import_module(f"bflnode.{name}").__file__ or "") for name in PACKAGES}

    assert origins == {name: ROOT / name / "__init__.py" for name in PACKAGES}


def test_no_module_is_loaded_under_its_short_name() -> None:
    assert os.fspath(ROOT) in sys.path, "tests run where `import consensus` succeeds"
    for path in sorted(path for folder in FOLDERS for path in folder.glob("*.py") if path.stem != "__main__"):
        name = ".".join(("bflnode", *path.relative_to(ROOT).with_suffix("").parts))
        if name.startswith(("bflnode.fl.recipes.runner.flower", "bflnode.fl.recipes.runner.flare")):
            continue  # these run in Flower's or NVFlare's own environment
        importlib.import_module(name.removesuffix(".__init__"))

    ours = {
        name for name, module in sys.modules.items() if Path(getattr(module, "__file__", None) or "").parent in FOLDERS
    }
    assert [name for name in ours if not name.startswith("bflnode.")] == []


def test_pyproject_lists_every_package_in_the_tree() -> None:
    found = {".".join(("bflnode", *folder.relative_to(ROOT).parts)) for folder in FOLDERS}
    root = {".".join(("bflnode", *path.parent.parts[len(ROOT.parts) + 1 :])) for path in ROOT.glob("package/**/*.py")}

    assert set(PYPROJECT["tool"]["setuptools"]["packages"]) == root | found


def test_wheel_adds_no_top_level_name_but_bflnode(wheel: Path) -> None:
    names = zipfile.ZipFile(wheel).namelist()
    top_level = {name.split("/")[0] for name in names}

    assert {name for name in top_level if not name.endswith(".dist-info")} == {"bflnode"}


def test_wheel_contains_every_tracked_file_of_the_packages(wheel: Path) -> None:
    if not (ROOT / ".git").exists():
        pytest.skip("this is not a git checkout")
    tracked = subprocess.check_output(["git", "ls-files", *PACKAGES, "package"], cwd=ROOT, text=True).splitlines()
    expected = {f"bflnode/{name.removeprefix('package/')}" for name in tracked if (ROOT / name).exists()}

    assert "bflnode/node/dashboard/templates/base.html" in expected
    assert expected - set(zipfile.ZipFile(wheel).namelist()) == set()


def test_wheel_tells_its_version_and_that_it_has_types(wheel: Path, tmp_path: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    script = "import sys; sys.path.insert(0, sys.argv[1]); import bflnode, bflnode.storage; print(bflnode.__version__)"
    # Without the site, where this checkout's own bflnode is installed.
    command = [sys.executable, "-S", "-P", "-c", script, str(tmp_path)]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout

    assert said.strip() == PYPROJECT["project"]["version"]
    assert all((tmp_path / "bflnode" / name / "py.typed").is_file() for name in ("", *PACKAGES))


def test_a_program_is_checked_against_the_types_that_the_wheel_has(wheel: Path, tmp_path: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path / "site")
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "mypy.ini").write_text(FOLLOWED)
    options = ["--strict", "--config-file", "mypy.ini", "--cache-dir", os.devnull]
    command = [sys.executable, "-m", "mypy", *options, "program.py"]
    environment = {**os.environ, "PYTHONPATH": str(tmp_path / "site")}
    said = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False).stdout

    assert [line for line in said.splitlines() if "error" in line] == [
        'program.py:10: error: TypedDict "Status" has no key "heigth"  [typeddict-item]',
        "Found 1 error in 1 file (checked 1 source file)",
    ]


@pytest.mark.parametrize("name", ["constraints.txt", VALIDATOR_FILE])
def test_wheel_carries_the_tested_versions_and_the_requirements_of_a_validator(wheel: Path, name: str) -> None:
    carried = zipfile.ZipFile(wheel).read(f"bflnode/{name}")

    assert carried == (ROOT / name).read_bytes()


def test_constraints_pin_every_direct_dependency() -> None:
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pinned = {line.split("==")[0].lower().replace("_", "-") for line in lines if "==" in line}
    project = PYPROJECT["project"]
    wanted = [*project["dependencies"], *(d for group in project["optional-dependencies"].values() for d in group)]
    names = {d.split("[")[0].split("=")[0].split(">")[0].strip().lower() for d in wanted} - {"bflnode"}

    assert names - pinned == set()


def test_constraints_name_no_local_path_but_that_of_the_stand_in() -> None:
    lines = (ROOT / "constraints.txt").read_text().splitlines()

    assert [line for line in lines if not line.startswith("#") and ("/" in line or "@" in line)] == [
        "--find-links contrib/coincurve"
    ]
