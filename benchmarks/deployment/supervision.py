"""Starts the servers and sites of a timed deployment, and waits for them."""

import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from bflnode.fl.recipes import supervisor

HOST = "127.0.0.1"
DEADLINE_S = 3600.0
LOOK_S = 0.2


@contextmanager
def supervised(command: list[str], home: Path, variables: Mapping[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """The supervisor of recipes ends a program with all its descendants, even if this process is killed."""
    command = [shutil.which(command[0]) or command[0], *command[1:]]
    with home.with_suffix(".log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", supervisor.__file__, str(os.getpid()), str(home), *command],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=home,
            env=variables,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def wait_until(is_done: Callable[[], bool], running: Sequence[subprocess.Popen[bytes]], folder: Path) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while True:
        has_failed = time.monotonic() > deadline or any(process.poll() is not None for process in running)
        if is_done():
            return
        if has_failed:
            raise click.ClickException(f"a process ended early or timed out: use --keep, and see the logs in {folder}")
        time.sleep(LOOK_S)


def is_listening(port: int, host: str = HOST) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((host, port)) == 0
