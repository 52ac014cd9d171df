"""Runs a script in a shell, with real nodes."""

import os
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

from bflnode.node.testnets.folder import free_ports
from bflnode.storage.home_lock import running_pid
from tests.e2e.network import DEADLINE_S, command
from tests.fork_server import forking
from tests.ready_python import ready_python

ROOT = Path(__file__).parents[2]
SCRIPTS = Path(__file__).parent / "scripts"
SITES = 4


def run_founding(name: str, folder: Path, **variables: str) -> str:
    """Run a file of SCRIPTS with these shell variables, and with free ports above `$port`."""
    variables["port"] = str(free_ports(0, 2 * SITES + 1)[0])
    settings = "".join(f"{key}={shlex.quote(value)}\n" for key, value in variables.items())
    return run_script(settings + (SCRIPTS / name).read_text(encoding="utf-8"), folder)


def run_script(script: str, folder: Path, prefix: tuple[str, ...] = ()) -> str:
    """Run shell commands in the folder, and return their output. They must stop their nodes.

    The folder stands in for the checkout and for the user's home. `prefix` is a command that starts the shell.
    """
    shutil.copytree(ROOT / "examples", folder / "examples")
    (folder / "tests").symlink_to(ROOT / "tests")  # an example reads its data there
    programs = folder / "bin"
    programs.mkdir()
    for name, words in (("python", [ready_python()]), ("bflnode", command())):
        (programs / name).write_text(f'#!/bin/sh\nexec {" ".join(words)} "$@"\n')
        (programs / name).chmod(0o755)
    try:
        with forking():
            finished = subprocess.run(
                [*prefix, "bash", "-eux", "-o", "pipefail", "-c", script],
                cwd=folder,
                env={**os.environ, "HOME": str(folder), "PATH": f"{programs}:{os.environ['PATH']}"},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=4 * DEADLINE_S,
                check=False,
            )
    finally:
        homes = [file.parents[1] for file in folder.rglob("config/config.toml")]
        running = list(filter(None, map(running_pid, homes)))
        for process in running:
            os.kill(process, signal.SIGTERM)
    assert (finished.returncode, running) == (0, []), finished.stdout + finished.stderr
    return finished.stdout
