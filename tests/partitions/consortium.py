"""Four parties found a network by invitation, each with its own folder and network namespace.

Only invitations and decisions' codes pass between them. `test_consortium` runs this module in a namespace.
"""

import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from bflnode.node.config.home import Home
from bflnode.storage.home_lock import running_pid
from tests.partitions.namespaces import Machine, Switch, is_inside
from tests.waiting import eventually

NAMES = ("north", "south", "east", "west")
PATIENCE_S = 360
"""Longer than the deadline of a round's phase that a stopped node may hold up."""

POLL_S = 1.0


@contextmanager
def keyboard(typed: str, *, is_terminal: bool = True) -> Iterator[int]:
    """A standard input that holds a text."""
    writer, reader = os.openpty() if is_terminal else reversed(os.pipe())
    with os.fdopen(writer, "wb", buffering=0) as keys, os.fdopen(reader):
        keys.write(typed.encode())
        if not is_terminal:
            keys.close()
        yield reader


class Party:
    """An organisation with a table, which uses the default home and ports."""

    def __init__(self, name: str, machine: Machine, root: Path) -> None:
        self.name, self.machine, self.folder = name, machine, root / name
        self.address, self.home = machine.address, Home(self.folder / ".bflnode")
        self._place: dict[str, Any] = {"cwd": self.folder, "env": {**os.environ, "HOME": str(self.folder)}}
        self._place["env"].pop("BFLNODE_HOME", None)
        self._node: subprocess.Popen[bytes] | None = None
        self.folder.mkdir()
        generator = random.Random(name)
        people = ((generator.gauss(60, 10), generator.gauss(80, 12)) for _ in range(200))
        rows = [f"{age:.1f},{weight:.1f},{'yes' if age > generator.gauss(60, 5) else 'no'}" for age, weight in people]
        (self.folder / "patients.csv").write_text("\n".join(["age,weight,ill", *rows]))

    def _command(self, line: str) -> list[str]:
        return self.machine.command(sys.executable, "-m", "bflnode.node.cli", *line.split())

    def start(self, options: str = "", typed: str = "", *, is_terminal: bool = False) -> str:
        """Run a node in the foreground, and return its output once it is up."""
        output = self.folder / "node.log"
        with output.open("wb") as file, keyboard(typed, is_terminal=is_terminal) as keys:
            streams = {"stdin": keys, "stdout": file, "stderr": file}
            node = self._node = subprocess.Popen(self._command(f"start {options}"), **streams, **self._place)
            last = "\nnext: " if "--join" in options else " is up"
            eventually(f"{self.name} is up", lambda: last in output.read_text() or node.poll() is not None, PATIENCE_S)
        self._record(f"start {options}", output.read_text())
        assert node.poll() is None, output.read_text()
        return " ".join(output.read_text().split())

    def stop(self) -> None:
        if self._node is None or self._node.poll() is not None:
            self.run("stop", may_fail=True)
        else:
            self._node.terminate()
            self._node.wait()

    def kill(self) -> None:
        os.kill(running_pid(self.home.root), signal.SIGKILL)
        eventually(f"{self.name} has died", lambda: running_pid(self.home.root) is None)

    def _record(self, line: str, output: str) -> None:
        with (self.folder.parent / "transcript.log").open("a") as file:
            file.write(f"{time.strftime('%X')} {self.name}$ {line}\n{output}\n")

    def type(self, line: str, *, may_fail: bool = False) -> str:
        """Run a command at a terminal, agree if it asks, and return all that it prints."""
        with keyboard("y\n") as keys:
            streams = {"stdin": keys, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            done = subprocess.run(
                self._command(line), text=True, check=False, timeout=PATIENCE_S, **streams, **self._place
            )
        self._record(line, done.stdout)
        assert may_fail or done.returncode == 0, f"{self.name}: {line}: {done.stdout}"
        return done.stdout

    def is_healthy(self) -> bool:
        return json.loads(self.type("doctor --json", may_fail=True))["ok"]

    def run(self, line: str, *, may_fail: bool = False) -> str:
        done = subprocess.run(self._command(line), text=True, capture_output=True, check=False, **self._place)
        assert may_fail or done.returncode == 0, f"{self.name}: {line}: {done.stderr}"
        return done.stdout

    def ask(self, line: str) -> Any:
        return json.loads(self.run(f"{line} --json"))

    def wait(self, line: str, holds: Any) -> None:
        try:
            eventually(f"{self.name}: {line}", lambda: bool(holds(self.ask(line))), PATIENCE_S, POLL_S)
        except AssertionError:
            for question in (line, "health"):  # for the transcript
                self.type(question, may_fail=True)
            raise

    def approve(self, code: str) -> None:
        self.wait("decision list", lambda chain: code in [one["code"] for one in chain["pending"]])
        self.ask(f"decision approve {code.replace(' ', '')[:8]} --yes")


def admit(newcomer: Party, members: list[Party], *, is_validator: bool) -> None:
    """The newest member invites, so the founder has no special part."""
    invitation = members[-1].ask(f"invite {newcomer.name} {'--validator' * is_validator}")["invitation"]
    line = f"{invitation} --address {newcomer.machine.address}" if is_validator else "-"
    shown = newcomer.start(f"--join {line} --data patients.csv --yes", "" if is_validator else invitation)
    assert all(f" {member.name} " in shown for member in members), shown
    code = re.findall(r"the code ([0-9a-f ]{19})", shown)[0]
    for member in reversed(members):
        member.approve(code)
    newcomer.wait("status", lambda status: status["has_vote"] and (status["standing"] == "active") == is_validator)


def run_task(parties: list[Party]) -> None:
    follower = parties[-1]
    before = follower.ask("status")["balance"]
    parties[1].ask("task publish --name risk --set outcome=ill --set rounds=1 --set min_participants=4 --yes")
    for party in parties:
        party.wait("status", lambda status: status["pending_tasks"])
        party.ask("task approve risk")
    follower.wait("task show risk", lambda task: task["status"] == "done")
    assert follower.ask("status")["balance"] > before


def decide_without(follower: Party, others: list[Party]) -> None:
    """One decision applies in the follower's absence; a second one needs its signature afterwards."""
    north, south, east = others
    follower.stop()
    code = north.ask("decision draft --grant west 7 --send")["code"]
    south.approve(code)
    east.approve(code)
    south.wait("decision list", lambda chain: len(chain["decisions"]) == 4)
    code = south.ask("decision draft --remove-validator north --send")["code"]
    east.approve(code)

    follower.start()
    follower.approve(code)
    for party in (*others, follower):
        party.wait("decision list", lambda chain: len(chain["decisions"]) == 5 and not chain["pending"])
    assert north.ask("status")["standing"] != "active"


@contextmanager
def four_parties(root: Path) -> Iterator[list[Party]]:
    assert is_inside(), "this must not change the machine's own network"
    with Switch(len(NAMES)) as switch, ExitStack() as stack:
        parties = [Party(name, machine, root) for name, machine in zip(NAMES, switch.machines, strict=True)]
        for party in parties:
            stack.callback(party.stop)
        yield parties


def main(root: Path) -> None:
    with four_parties(root) as parties:
        north, *_, west = parties
        north.run(f"found --name north --address {north.machine.address} --data patients.csv --start --yes")
        for count, party in enumerate(parties[1:], 1):
            admit(party, parties[:count], is_validator=party is not west)
        assert {address.split("/")[2] for address in west.ask("status")["addresses"]} == {"127.0.0.1"}
        run_task(parties)
        decide_without(west, parties[:-1])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
