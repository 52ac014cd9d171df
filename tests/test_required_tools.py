"""`--require-tools` turns skips for missing software into failures, and leaves other skips alone."""

import os
import re
import subprocess
import sys

import pytest

from tests.installation import ROOT

TESTS = """
import pytest

@pytest.mark.skipif(True, reason="no Chromium is installed")
def test_marker(): pass

def test_call(): pytest.skip("npm is not installed")
def test_shell(): pytest.skip("no namespaces here: sh: 1: ip: not found")
def test_data(): pytest.skip("../shared/data/heart is not installed")
def test_hardware(): pytest.skip("torch finds no GPU on this machine")
"""


@pytest.mark.parametrize(
    ("options", "failures"),
    [([], set()), (["--require-tools"], {"test_marker", "test_call", "test_shell", "test_import.py"})],
)
def test_only_missing_tools_fail_and_only_on_request(tmp_path, options, failures):
    (tmp_path / "test_skips.py").write_text(TESTS)
    (tmp_path / "test_import.py").write_text("import pytest; pytest.importorskip('absent_package')")
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "tests.required_tools",
        "--continue-on-collection-errors",
        *options,
    ]
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert set(re.findall(r"^(?:FAILED|ERROR) (?:\S+::)?(\S+)", result.stdout, re.MULTILINE)) == failures
    assert f"{6 - len(failures)} skipped" in result.stdout
    assert result.returncode == (1 if failures else 0)
