"""A testnet of real processes as tests use it: its command line, and what its nodes say."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from bflnode.node.api.client import RpcClient
from bflnode.node.cli.root import bflnode
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import client_at
from bflnode.node.signer.service import socket_path
from bflnode.node.testnets import homes, processes
from bflnode.node.testnets.folder import Testnet, load_testnet
from bflnode.storage.home_lock import running_pid
from tests.fork_server import fork_launcher, fork_node, fork_server
from tests.node.command_line import run
from tests.ready_python import ready_python
from tests.waiting import DEADLINE_S, eventually


def command(*arguments: str) -> list[str]:
    """The program `bflnode` with arguments."""
    return [ready_python(), "-P", "-m", "bflnode.node.cli", *arguments]


def run_cli(*arguments: str, exit_code: int = 0) -> str:
    """Run `bflnode` in this process; its standard output."""
    result = run(*arguments)
    said = f"bflnode {' '.join(arguments)} ended with {result.exit_code}:\n{result.output}"
    assert result.exit_code == exit_code, said
    return result.stdout


def run_program(*arguments: str) -> str:
    """Run `bflnode` as a process; its standard output."""
    finished = subprocess.run(command(*arguments), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert finished.returncode == 0, finished.stderr
    return finished.stdout


def sign(arguments: Sequence[str]) -> int:
    """What the fork server calls in a signer's process."""
    bflnode.main(("signer", "start", "--home", *arguments), standalone_mode=False)
    return 0


def start_signer(home: Home) -> int:
    """The process of a signer, once it listens."""
    socket_path(home).unlink(missing_ok=True)
    process = fork_node(fork_server().client, home, "tests.e2e.network:sign").process_id
    eventually("the signer listens", socket_path(home).exists)
    return process


@dataclass(frozen=True, slots=True)
class Network:
    """A testnet's folder."""

    directory: Path

    @property
    def testnet(self) -> Testnet:
        """The testnet as it is now."""
        return load_testnet(self.directory)

    def cli(self, *arguments: str, exit_code: int = 0) -> str:
        """Run `bflnode`; its standard output."""
        return run_cli(*arguments, exit_code=exit_code)

    def pids(self) -> dict[str, int]:
        """Process ids of the nodes that run."""
        found = ((home.root.name, running_pid(home.root)) for home in self.testnet.homes)
        return {name: pid for name, pid in found if pid is not None}

    def up(self, *names: str) -> None:
        """Start nodes."""
        if not processes.launcher_client(self.testnet).is_alive():
            fork_launcher(self.testnet.run)
        self.cli("testnet", "up", str(self.directory), *names)

    def down(self, *names: str) -> None:
        """Stop nodes."""
        self.cli("testnet", "down", str(self.directory), *names)

    def statuses(self) -> dict[str, dict[str, Any]]:
        """What `testnet status --json` says, by node."""
        return {line["name"]: line for line in json.loads(self.cli("testnet", "status", str(self.directory), "--json"))}

    def status(self, name: str) -> dict[str, Any] | None:
        """What one running node says; None while it doesn't answer."""
        return processes.status_of(self.testnet.home(name)).status

    def client(self, name: str) -> RpcClient:
        """A connection to a running node; the caller closes it."""
        home = self.testnet.home(name)
        return client_at(home, eventually(f"{name} answers", lambda: processes.status_of(home).rpc))

    def kill(self, name: str) -> None:
        """`kill -9`."""
        assert processes.kill(self.testnet.home(name)) is not None, f"{name} runs"

    def accounts(self) -> dict[str, str]:
        """Node by account."""
        return {line["account"]: name for name, line in self.statuses().items()}

    def wait_until_done(self, *, rounds: int) -> None:
        """Wait until every node has settled all rounds."""

        def is_done() -> bool:
            found = map(processes.status_of, self.testnet.homes)  # no other is asked before the first is done
            return all(node.status is not None and node.status["settled_rounds"] == rounds for node in found)

        eventually(f"all nodes have settled {rounds} rounds", is_done)

    def report(self, *, exit_code: int = 0) -> dict[str, Any]:
        """The report on the stopped network."""
        report: dict[str, Any] = json.loads(
            self.cli("testnet", "report", str(self.directory), "--json", exit_code=exit_code)
        )
        return report


def checks(report: dict[str, Any]) -> dict[str, bool]:
    """Which check of a report holds."""
    return {check["id"]: check["ok"] for check in report["checks"]}


@contextmanager
def impatient() -> Iterator[None]:
    """Let testnets that are made meanwhile wait for who is late as briefly as nodes with one clock may."""
    deadlines, parameters = homes._local_deadlines, homes.local_parameters
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(homes, "_local_deadlines", lambda nodes: replace(deadlines(nodes), grace_floor_ms=1_000))
        patch.setattr(homes, "local_parameters", lambda nodes: replace(parameters(nodes), clock_tolerance_ms=1_000))
        yield


def make_network(directory: Path, *options: str) -> Network:
    """An impatient network, by `testnet init` with options."""
    with impatient():
        run_cli("testnet", "init", "-o", str(directory), *options)
    return Network(directory)
