"""Releases for tests. Each is unpacked, compiled and imported once per test run, and all test processes share it.

The files are in the fork server's folder, and the preloaded process is its child, so both end with the run.
"""

import fcntl
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

import pytest

from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE
from bflnode.node.workers.launcher_messages import StartProcess
from tests import program_server
from tests.compat.released import RELEASES, Released
from tests.fork_server import fork_server
from tests.ready_python import _caller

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
    with _locked_folder(commit) as folder:
        return Released(commit, folder)


def preloaded_release(commit: str) -> Released:
    """A release whose commands, launchers, recipes and scripts are forked. `-c` still starts a new interpreter."""
    with _locked_folder(commit) as folder:
        version = Released(commit, folder)
        if not (folder / "socket").exists():
            version.compile()
            entry = "tests.compat.shared_releases:serve"
            fork_server().client.start(StartProcess("node", entry, (commit, str(folder)), f"{folder}/log"))
            _caller(folder)
    version.interpreter = str(folder / "python")
    return version


def serve(arguments: Sequence[str]) -> NoReturn:
    """Replace a child of the fork server, which has imported today's code, with a release's `program_server`."""
    commit, folder = arguments
    del os.environ[LAUNCHER_VARIABLE]
    version = Released(commit, Path(folder))
    command = [version.interpreter, "-P", program_server.__file__, f"{folder}/socket", "torch._dynamo"]
    os.execve(version.interpreter, command, version.environment)


@contextmanager
def _locked_folder(commit: str) -> Iterator[Path]:
    folder = fork_server().client.socket_path.with_name(commit)
    folder.mkdir(exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder
