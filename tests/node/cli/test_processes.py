"""The command line as a person has it: processes, a node in the background, signals, exit codes.

Questions to a node are asked in this process: starting Python for each takes longer than the answers.
"""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from bflnode.consensus.chain.specification import MAX_PHASE_MS
from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.home import Home
from bflnode.node.testnets import processes
from tests.consensus.harness import Harness
from tests.containers import in_container
from tests.fork_server import forking
from tests.node.command_line import run
from tests.node.stored_homes import home_with
from tests.processes import is_alive
from tests.ready_python import ready_python
from tests.waiting import DEADLINE_S, eventually

LOCKED_HOME = """
import json, os, sys
from pathlib import Path
from bflnode.node.config.home import Home
from bflnode.storage.home_lock import HomeLock
home, rpc = Home(Path(sys.argv[1])), sys.argv[2]
lock = HomeLock(home.root)
home.address_file.write_text(json.dumps({"pid": os.getpid(), "rpc": rpc, "addresses": [], "node_id": "its own"}))
print("held", flush=True)
sys.stdin.read()
"""
"""Holds a home as a node does that answers at an address."""


@pytest.fixture(autouse=True)
def _forking() -> Iterator[None]:
    """Trainers are forked."""
    with forking():
        yield


def bflnode(home: Home, *arguments: str) -> subprocess.CompletedProcess[str]:
    """The program, as a process."""
    command = [ready_python(), "-P", "-m", "bflnode.node.cli", *arguments, "--home", str(home.root)]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def ask(home: Home, *arguments: str) -> Result:
    """The same in this process."""
    return run(*arguments, "--home", home.root)


def read(home: Home, *arguments: str) -> Any:
    done = ask(home, *arguments, "--json")
    assert done.exit_code == 0, done.stderr
    return json.loads(done.stdout)


@pytest.fixture
def network(tmp_path: Path) -> tuple[Home, Harness]:
    """The home of a network's only validator."""
    harness = Harness(actors=2, stakes=(10,), deadlines={"registration_ms": MAX_PHASE_MS}, balance=3_000_000)
    return home_with(tmp_path / "home", harness.genesis, harness.keys[0]), harness


@pytest.fixture
def background(network: tuple[Home, Harness]) -> Iterator[tuple[Home, Harness]]:
    """A node that runs in the background; it is stopped in the end if it still runs."""
    home, _ = network
    started = bflnode(home, "start", "--background")
    assert started.returncode == 0, started.stderr
    yield network
    ask(home, "stop")


@pytest.mark.slow
def test_node_in_the_background_is_asked_pays_and_stops(background: tuple[Home, Harness]) -> None:
    home, harness = background
    assert bflnode(home, "health").returncode == 0
    status = read(home, "status")
    assert (status["running"], status["pid"]) == (True, json.loads(home.address_file.read_text())["pid"])
    nowhere = Home(home.root / "nowhere")
    remote = ("--rpc", status["rpc"], "--rpc-token-file", str(home.rpc_token_file))
    assert read(nowhere, "status", *remote)["pid"] == status["pid"], "--rpc needs no home"
    assert ask(nowhere, "health", *remote).exit_code == 0
    assert ask(nowhere, "status", "--rpc", "http://127.0.0.1:1").exit_code == 3
    assert ask(nowhere, "status", "--rpc", "127.0.0.1").exit_code == 2

    again = bflnode(home, "start")
    assert (again.returncode, "already runs" in again.stderr) == (1, True)

    sent = read(home, "transfer", "--to", account_text(harness.account(1))[:8], "--amount", "0.25")
    assert sent["status"] == "included"
    assert read(home, "tx", sent["id"])["height"] == sent["height"]
    poor = bflnode(home, "transfer", "--to", account_text(harness.account(1)), "--amount", "1000")
    assert (poor.returncode, poor.stderr.count("\n")) == (1, 1)
    assert "insufficient-funds: 2.750000 tokens" in poor.stderr
    assert read(home, "chain", "verify", "--reexecute")["is_valid"] is True
    peers = ask(home, "peers")
    assert (peers.exit_code, "no peers" in peers.stdout) == (0, True)

    stopped = bflnode(home, "stop")
    assert stopped.returncode == 0, stopped.stderr
    assert not is_alive(status["pid"])
    assert bflnode(home, "stop").returncode == 3
    assert not home.address_file.exists()
    assert read(home, "account")["balance"] == 2_750_000
    assert read(home, "status")["running"] is False


def test_stake_is_bonded_and_unbonded_through_the_running_node(background: tuple[Home, Harness]) -> None:
    home, _ = background
    assert read(home, "validator", "bond", "1.5")["status"] == "included"
    assert read(home, "validator", "unbond", "0.5")["status"] == "included"
    shown = read(home, "validator", "show")
    assert (shown["standing"], shown["stake"], shown["index"]) == ("active", 1_000_010, 0)
    assert [entry["amount"] for entry in shown["unbonding"]] == [500_000]
    assert read(home, "account")["balance"] == 1_500_000
    for arguments, message in (
        (("bond", "2"), "insufficient-funds: 1.500000 tokens (1500000 micro-tokens) are available"),
        (("unbond", "2"), "insufficient-stake: 1.000010 tokens"),
        (("unbond", "all"), "last-validator"),
        (("unjail",), "not-jailed: the account's standing is active"),
    ):
        refused = ask(home, "validator", *arguments)
        assert (refused.exit_code, refused.stderr.count("\n")) == (1, 1), refused.stderr
        assert message in refused.stderr
    assert read(home, "evidence", "list") == []
    assert read(home, "chain", "verify", "--reexecute")["is_valid"] is True


def test_killed_node_is_seen_as_stopped_and_starts_again(background: tuple[Home, Harness]) -> None:
    home, _ = background
    eventually("the first block is stored", lambda: read(home, "status")["height"] > 0)
    assert processes.kill(home) is not None
    assert read(home, "chain", "verify")["is_valid"] is True
    assert home.address_file.exists(), "a killed node leaves its address behind"
    assert ask(home, "health").exit_code == 3
    assert bflnode(home, "start", "--background").returncode == 0
    assert ask(home, "health").exit_code == 0


@pytest.mark.slow
def test_stop_ends_a_node_in_a_container_and_nobody_who_has_its_id_here(network: tuple[Home, Harness]) -> None:
    home, _ = network
    # A shell first, so that the node's id is none of the first few, which nobody could signal.
    script = 'for _ in $(seq 40); do /bin/true; done; "$0" -P -m bflnode.node.cli start --home "$1"; echo "code $?"'
    command = in_container("sh", "-c", script, sys.executable, str(home.root))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as container, ExitStack() as stack:
        stack.callback(container.kill)  # a failed assertion must not wait for the node
        assert container.stdout is not None
        assert "is up (process" in container.stdout.readline()
        assert read(home, "status")["pid"] == json.loads(home.address_file.read_text())["pid"]

        stopped = bflnode(home, "stop")

        assert stopped.returncode == 0, stopped.stderr
        assert container.stdout.read().endswith("code 0\n")


def test_a_node_that_has_a_containers_address_here_is_not_taken_for_the_containers(
    background: tuple[Home, Harness], tmp_path: Path
) -> None:
    outside, harness = background
    home = home_with(tmp_path / "inside", harness.genesis, harness.keys[1])
    rpc = read(outside, "status")["rpc"]
    command = in_container(sys.executable, "-c", LOCKED_HOME, str(home.root), rpc, own_network=True)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as container:
        assert container.stdout is not None
        assert container.stdout.readline() == "held\n"
        paying = ("transfer", "--to", account_text(harness.account(0)), "--amount", "1")
        for arguments in (("status",), ("health",), paying):
            refused = ask(home, *arguments)
            assert refused.exit_code == 3, refused.stdout
            assert f"runs in another container, and {rpc} is not reachable from here" in refused.stderr
        container.kill()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_a_node_in_the_foreground_with_code_0(
    network: tuple[Home, Harness], number: signal.Signals
) -> None:
    home, harness = network
    command = [ready_python(), "-P", "-m", "bflnode.node.cli", "start", "--home", str(home.root)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        lines = [process.stdout.readline()]
        while "peers" not in lines[-1]:
            assert lines[-1], f"it ended: {process.communicate()}"
            lines.append(process.stdout.readline())
        process.send_signal(number)
        _, log = process.communicate(timeout=DEADLINE_S)
    said = "".join(lines)
    assert process.returncode == 0, log
    assert "Traceback" not in log
    for what in (account_text(harness.account(0)), "12D3KooW", "http://127.0.0.1:", "/ip4/127.0.0.1/tcp/"):
        assert what in said


def test_node_that_cannot_start_in_the_background_says_why(network: tuple[Home, Harness]) -> None:
    home, _ = network
    home.configuration_file.write_text("name = 5\n", encoding="utf-8")
    failed = bflnode(home, "start", "--background")
    assert (failed.returncode, failed.stderr.count("\n")) == (1, 1)
    assert "setting name" in failed.stderr


def test_output_that_nobody_reads_is_no_error(network: tuple[Home, Harness]) -> None:
    home, _ = network
    verb = f"{ready_python()} -P -m bflnode.node.cli task show --json --home {home.root}"
    done = subprocess.run(
        ["bash", "-c", f"{verb} | true"], capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert done.stderr == ""


def test_interrupted_start_in_the_background_leaves_no_node(
    network: tuple[Home, Harness], monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[subprocess.Popen[bytes]] = []

    def interrupt(_: Home, process: subprocess.Popen[bytes], _log_start: int) -> None:
        started.append(process)
        raise KeyboardInterrupt

    monkeypatch.setattr("bflnode.node.cli.admin.node._wait_until_up", interrupt)
    assert ask(network[0], "start", "--background").exit_code == 130
    assert started[0].wait(DEADLINE_S) == -signal.SIGTERM


def test_start_in_the_background_says_what_the_node_warns_of(
    network: tuple[Home, Harness], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    program = tmp_path / "warns"
    program.write_text("#!/bin/sh\necho '10:00 WARNING bflnode.sync: no snapshot: ask a peer'\nexec sleep 0.5\n")
    program.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(program))
    said = ask(network[0], "start", "--background").stderr
    assert said.count("? no snapshot: ask a peer\n") == 1
