"""The end of a command's process."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys
import triton.language
from bflnode.node.cli.__main__ import main
sys.argv = ["bflnode", "--version"]
main()
"""


def test_a_command_that_has_loaded_triton_ends_without_reports_of_leaks() -> None:
    pytest.importorskip("triton", reason="only the CUDA build of torch has it")

    done = subprocess.run([sys.executable, "-P", "-c", PROGRAM], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (0, "")
