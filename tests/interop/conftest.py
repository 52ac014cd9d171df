"""What tests with programs in JavaScript share."""

import shutil
import subprocess

import pytest

from tests.waiting import DEADLINE_S

OLDEST_NODE = 26


@pytest.fixture(scope="session")
def node() -> str:
    """Node.js, where there is one that is new enough."""
    program = shutil.which("node")
    if program is None:
        pytest.skip("Node.js is not installed")
    version = subprocess.run(
        [program, "--version"], capture_output=True, text=True, timeout=DEADLINE_S, check=True
    ).stdout
    if int(version.strip().lstrip("v").split(".")[0]) < OLDEST_NODE:
        pytest.skip(f"Node.js {version.strip()} is older than {OLDEST_NODE}")
    return program
