"""Releases for tests. Each is unpacked, compiled and imported once per test run, and all test processes share it.

The files are in the fork server's folder, and the preloaded process is its child, so both end with the run.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE
from tests import program_server
from tests.compat.released import Released
from tests.ready_python import served_python, shared_folder


def preloaded_release(commit: str) -> Released:
    """A release whose commands, launchers, recipes and scripts are forked. `-c` still starts a new interpreter."""
    with shared_folder(commit) as folder:
        version = Released(commit, folder)
        version.interpreter = served_python(folder, "tests.compat.shared_releases:serve", commit, str(folder))
    return version


def serve(arguments: Sequence[str]) -> NoReturn:
    """Replace a child of the fork server, which has imported today's code, with a release's `program_server`."""
    commit, folder = arguments
    del os.environ[LAUNCHER_VARIABLE]
    version = Released(commit, Path(folder))
    version.compile()
    command = [version.interpreter, "-P", program_server.__file__, f"{folder}/socket", "torch._dynamo"]
    os.execve(version.interpreter, command, version.environment)
