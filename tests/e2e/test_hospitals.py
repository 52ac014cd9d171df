"""The page about four hospitals: its commands, in order, on made-up tables and in real processes."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bflnode.node.testnets.folder import free_ports
from bflnode.storage.home_lock import running_pid
from tests.e2e.network import DEADLINE_S, command
from tests.fork_server import forking
from tests.ready_python import ready_python

ROOT = Path(__file__).parent.parent.parent
PAGE = ROOT / "docs" / "tutorials/hospitals.md"
HOSPITALS = ("cleveland", "budapest", "zurich", "longbeach")


def commands() -> list[str]:
    """What the page has behind `$`, with the lines that go on behind `>`."""
    blocks = re.findall(r"```console\n(.*?)```", PAGE.read_text(encoding="utf-8"), flags=re.DOTALL)
    found = re.findall(r"^\$ (.*(?:\n> .*)*)", "\n".join(blocks), flags=re.MULTILINE)
    return [text.replace("\n> ", "\n") for text in found]


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """Where somebody has the examples, `python` and `bflnode`; no node outlives it."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    (tmp_path / "bin").mkdir()
    for name, words in (("python", [ready_python()]), ("bflnode", command())):
        program = tmp_path / "bin" / name
        program.write_text(f'#!/bin/sh\nexec {" ".join(words)} "$@"\n')
        program.chmod(0o755)
    yield tmp_path
    for name in HOSPITALS:
        process = running_pid(tmp_path / "trial" / "homes" / name)
        if process is not None:
            os.kill(process, signal.SIGTERM)


def test_the_pages_commands_lead_from_four_tables_to_a_model(folder: Path) -> None:
    (port,) = free_ports(0, 2 * len(HOSPITALS) + 1)[:1]
    script = "\n".join(commands())
    for old, new in (
        ("port=26700", f"port={port}"),
        ("--background; done", "--background & done; wait"),  # all at once: else half of the time goes here
        ("> network.toml\n", "> network.toml\nsed -i 's/^rounds = .*/rounds = 2/' network.toml\n"),
    ):
        assert script.count(old) == 1
        script = script.replace(old, new)
    with forking():
        environment = {
            **os.environ,
            "PATH": f"{folder / 'bin'}:{os.environ['PATH']}",
            "BFLNODE_TRAINING__CONTROL": "false",  # saves a process a node
        }
        finished = subprocess.run(
            ["bash", "-eux", "-o", "pipefail", "-c", script],
            cwd=folder,
            env=environment,
            capture_output=True,
            text=True,
            timeout=4 * DEADLINE_S,
            check=False,
        )

    assert finished.returncode == 0, finished.stdout + finished.stderr
    assert (folder / "trial" / "heart.safetensors").stat().st_size > 0
    assert "this is the global model of learning round 2 of 2" in finished.stdout
    assert ", aggregated from 4 clients" in finished.stdout
    assert "supporting features" in finished.stdout
    assert [name for name in HOSPITALS if running_pid(folder / "trial" / "homes" / name)] == []
