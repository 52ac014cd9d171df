"""Runs the scenarios in `consortium` and `mishaps` in a network namespace."""

import os
import subprocess
from pathlib import Path

import pytest

from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE
from tests.fork_server import fork_server
from tests.partitions.namespaces import NotPermitted, require_permission, unshare_command
from tests.ready_python import ready_python


def test_four_parties_found_by_invitation_run_a_task_and_decide_while_the_follower_is_offline(tmp_path: Path) -> None:
    run_scenario("consortium", tmp_path)


def test_four_validators_follow_printed_commands_and_each_stops_moves_and_loses_its_disk(tmp_path: Path) -> None:
    run_scenario("mishaps", tmp_path, "4")


def test_four_validators_follow_printed_commands_and_the_founder_stops_moves_and_loses_its_disk(tmp_path):
    run_scenario("mishaps", tmp_path, "1")


def run_scenario(module: str, tmp_path: Path, *arguments: str) -> None:
    try:
        require_permission()
    except NotPermitted as error:
        pytest.skip(str(error))
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("proxy")}
    environment[LAUNCHER_VARIABLE] = str(fork_server().client.socket_path)  # for the trainers, which use no network
    environment["BFLNODE_TRAINING__CONTROL"] = "false"  # no scenario reads the local-only baseline

    finished = subprocess.run(
        unshare_command([str(ready_python()), "-m", f"tests.partitions.{module}", str(tmp_path), *arguments]),
        capture_output=True,
        text=True,
        check=False,
        env={**environment, "PYTHONPATH": str(Path(__file__).parents[2])},
    )

    outputs = {str(path): path.read_text() for path in (*tmp_path.rglob("node.log"), *tmp_path.glob("*.log"))}
    assert finished.returncode == 0, "\n".join([*(text[-1500:] for text in outputs.values()), finished.stderr])
    assert [name for name, text in outputs.items() if "Traceback" in text] == []
