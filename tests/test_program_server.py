"""The server that forks the tests' programs."""

import socket
import subprocess
from pathlib import Path

import pytest

from tests.ready_python import ready_python


@pytest.mark.slow
def test_the_server_survives_a_caller_that_ends_before_its_request():
    python = ready_python()
    with socket.socket(socket.AF_UNIX) as caller:
        caller.connect(str(Path(python).with_name("socket")))

    answer = subprocess.run([python, "-m", "bflnode.node.cli", "--version"], capture_output=True, text=True, check=True)

    assert answer.stdout.startswith("bflnode")
