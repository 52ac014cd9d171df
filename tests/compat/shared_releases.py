"""Releases for tests. Each is unpacked, compiled and imported once per test run, and all test processes share it.

The files are in the fork server's folder, and the preloaded process is its child, so both end with the run.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

import pytest

from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE
from tests import program_server
from tests.compat.released import RELEASES, Released
from tests.ready_python import served_python, shared_folder

OUTSIDE_GATE = RELEASES[1:-1]
"""Tests that run these releases are left to `make test-release`. CI runs the oldest release and the newest."""


def release_case(commit: str, *values: object, **options: Any) -> Any:
    """A `pytest.param` for a case that runs a release."""
    return pytest.param(*values, marks=[pytest.mark.release] * (commit in OUTSIDE_GATE), **options)


def runs_release(commit: str) -> Any:
    """The decorator for a test that runs a release."""
    return pytest.mark.release if commit in OUTSIDE_GATE else lambda test: test


def unpacked_release(commit: str) -> Released:
    """A release whose files a test may read, but not change."""
    with shared_folder(commit) as folder:
        return Released(commit, folder)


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
