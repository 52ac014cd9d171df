"""Runs a tutorial's commands in a shell, with real nodes."""

import os
import re
import signal
import subprocess
from pathlib import Path

from bflnode.node.testnets.folder import free_ports
from bflnode.storage.home_lock import running_pid
from tests.e2e.network import DEADLINE_S, command
from tests.fork_server import forking
from tests.ready_python import ready_python

ROOT = Path(__file__).parents[2]
SITES = 4


def commands(page: str) -> list[str]:
    """The lines after `$`, with their continuations after `>`."""
    text = (ROOT / "docs" / "tutorials" / page).read_text(encoding="utf-8")
    blocks = re.findall(r"```console\n(.*?)```", text, flags=re.DOTALL)
    found = re.findall(r"^\$ (.*(?:\n> .*)*)", "\n".join(blocks), flags=re.MULTILINE)
    return [line.replace("\n> ", "\n") for line in found]


def run_tutorial(page: str, folder: Path, *changes: tuple[str, str]) -> str:
    """Run the page's commands with these replacements, and return their output. They must stop their nodes."""
    (folder / "examples").symlink_to(ROOT / "examples")
    (folder / "bin").mkdir()
    for name, words in (("python", [ready_python()]), ("bflnode", command())):
        program = folder / "bin" / name
        program.write_text(f'#!/bin/sh\nexec {" ".join(words)} "$@"\n')
        program.chmod(0o755)
    script = "\n".join(commands(page))
    for old, new in (
        ("port=26700", f"port={free_ports(0, 2 * SITES + 1)[0]}"),
        ("--background; done", "--background & done; wait"),  # one after the other would take half of the time
        *changes,
    ):
        assert script.count(old) == 1, old
        script = script.replace(old, new)
    try:
        with forking():
            finished = subprocess.run(
                ["bash", "-eux", "-o", "pipefail", "-c", script],
                cwd=folder,
                env={**os.environ, "PATH": f"{folder / 'bin'}:{os.environ['PATH']}"},
                capture_output=True,
                text=True,
                timeout=4 * DEADLINE_S,
                check=False,
            )
    finally:
        running = list(filter(None, map(running_pid, folder.glob("trial/homes/*"))))
        for process in running:
            os.kill(process, signal.SIGTERM)
    assert (finished.returncode, running) == (0, []), finished.stdout + finished.stderr
    return finished.stdout
