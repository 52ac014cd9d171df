"""bflnode runs on conda-forge's Python, which lacks the wrappers of newer system calls."""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig

import pytest

from tests.installation import PACKAGES, ROOT, create_environment

SYSTEM_MODULES = "ctypes|errno|fcntl|hashlib|mmap|os|resource|select|signal|socket|ssl|termios|time"

LIST_NAMES = """
import sys
print(*(f"{module}.{name}" for module in sys.argv[1].split("|") for name in dir(__import__(module))))
"""


@pytest.fixture
def conda_python():
    if sys.version_info[:2] != (3, 14):
        pytest.skip("conda-python is 3.14, and borrows this environment's compiled packages")
    return os.path.realpath(shutil.which("conda-python") or pytest.skip("conda-python is not installed"))


def test_the_source_checks_for_each_name_that_conda_lacks(conda_python):
    ours, theirs = (
        set(subprocess.check_output([python, "-c", LIST_NAMES, SYSTEM_MODULES], text=True).split())
        for python in (sys.executable, conda_python)
    )
    unguarded = []
    for path in (path for package in (*PACKAGES, "package") for path in (ROOT / package).rglob("*.py")):
        source = path.read_text()
        for dotted in ours - theirs:
            module, name = dotted.split(".")
            is_used = dotted in source and re.search(rf"{dotted}\b(?!`)", source)
            if is_used and f'hasattr({module}, "{name}")' not in source:
                unguarded.append((path.name, dotted))

    assert unguarded == []


@pytest.mark.slow
def test_three_nodes_train_a_round_and_stop(conda_python, wheel, short_path):
    conda = create_environment(short_path / "venv", [sysconfig.get_path("purelib")], conda_python)
    conda.pip_install("--no-index", "--no-deps", "--ignore-installed", wheel)
    network = short_path / "net"
    task = ("-v", 3, "--rounds", 1, "--epochs", 1, "--samples", 300, "--no-control")

    try:
        report = json.loads(conda.run("bflnode", "testnet", "run", *task, "--keep", network, "--json").stdout)
    finally:
        conda.run("bflnode", "testnet", "down", network)

    assert len(report["rounds"]) == 1
    assert ["Traceback" in log.read_text() for log in network.glob("*/run/node.log")] == [False] * 3
