"""The Makefile's tiers, their order and `RESUME=1`, on a small suite with the real plugins."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.installation import ROOT
from tests.tiers import QUICK, RELEASE, TEXT

CONFTEST = """
import os, pytest
pytest_plugins = ["tests.durations", "tests.resuming", "tests.tiers"]

@pytest.fixture(autouse=True)
def event(request):
    name = request.node.name.removeprefix("test_")
    with open("ran", "a") as file:
        print(name, file=file)
    if os.environ.get("KILL") == name:
        os.kill(os.getpid(), 9)
    yield
    assert os.environ.get("FAIL") != name
"""

FILES = {
    "conftest.py": CONFTEST,
    "test_a.py": "import pytest\ndef test_quick(): pass\n@pytest.mark.slow\ndef test_slow(): pass",
    "test_b.py": "import pytest\ndef test_text(): pass\n@pytest.mark.parametrize('n', [0, 1])\ndef test_seed(n): pass",
    "test_c.py": "import pytest\ndef test_new(): pass\n@pytest.mark.release\ndef test_marked(): pass",
    "quick.txt": "tests/test_a.py",
    "text.txt": "# a comment\ntests/test_b.py::test_text",
    "release.txt": "tests/test_b.py::test_seed[1]",
    "durations.json": json.dumps({"slow": {"tests/test_a.py": 1, "tests/test_b.py": 9, "tests/test_gone.py": 5}}),
}


@pytest.fixture
def make(tmp_path):
    """Runs a target without installing anything; returns its success and the tests that began."""
    (tmp_path / "tests").mkdir()
    for name in ("Makefile", "tests/durations.py", "tests/resuming.py", "tests/tiers.py"):
        shutil.copy(ROOT / name, tmp_path / name)
    for name, text in FILES.items():
        (tmp_path / "tests" / name).write_text(text + "\n")
    (tmp_path / "pytest.ini").write_text("[pytest]\npythonpath = .\naddopts = -p xdist.plugin\n")
    installed = [f"--old-file={sys.prefix}/.installed-{name}" for name in ("quick", "dev", "flower", "nvflare")]
    environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def run(*words):
        (tmp_path / "ran").write_text("")
        command = ["make", *installed, f"VENV={sys.prefix}", "MAKE=true", "JOBS=0", *words]
        result = subprocess.run(command, cwd=tmp_path, env=environment, check=False)
        return result.returncode == 0, (tmp_path / "ran").read_text().split()

    return run


def test_every_listed_file_and_test_exists():
    for line in TEXT | QUICK | RELEASE:
        path, _, name = line.partition("[")[0].partition("::")
        assert (ROOT / path).exists(), line
        assert not name or f"def {name}(" in (ROOT / path).read_text(encoding="utf-8"), line


@pytest.mark.slow
def test_each_test_runs_in_one_tier_with_new_and_long_files_first(make, tmp_path):
    assert make("test-text") == (True, ["text"])
    assert make("test") == (True, ["quick"])
    assert make("test-slow") == (True, ["new", "seed[0]", "slow"])
    assert make("test-release") == (True, ["seed[1]", "marked"])

    assert make("durations") == (True, [])
    stored = json.loads((tmp_path / "tests/durations.json").read_text())
    letters = {tier: "".join(file.removesuffix(".py")[-1] for file in files) for tier, files in stored.items()}
    assert letters == {"text": "b", "quick": "a", "slow": "abc", "release": "bc"}


@pytest.mark.slow
def test_a_resumed_run_takes_the_tests_that_failed_or_were_not_reached(make):
    assert make("test-slow", "KILL=seed[0]") == (False, ["new", "seed[0]"])
    assert make("test-slow", "RESUME=1") == (True, ["seed[0]", "slow"])

    assert make("test-slow", "JOBS=1", "FAIL=new") == (False, ["new", "seed[0]", "slow"])
    assert make("test-slow", "JOBS=1", "RESUME=1") == (True, ["new"])
    assert make("test-slow", "JOBS=1", "RESUME=1") == (True, [])
