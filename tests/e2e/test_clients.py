"""Real nodes of which only one validates: clients train, audit, and decide who validates."""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from bflnode.storage.home_lock import running_pid
from tests.e2e.test_first_year import account, ask, catch_up, do, refusal, start
from tests.node.command_line import read, run
from tests.waiting import eventually

NODES = ("node0", "node1", "node2")


@pytest.fixture(autouse=True)
def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    assert run("testnet", "init", "-v", 1, "--clients", 2, "--rounds", 1, "-o", tmp_path / "net").exit_code == 0
    monkeypatch.chdir(tmp_path / "net")
    yield
    for name in NODES:
        if process := running_pid(tmp_path / "net" / name):
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGTERM)


def test_clients_train_audit_and_replace_the_validator() -> None:
    start(*NODES)
    eventually("the task ends", lambda: all(ask(name, "task list")[0]["status"] == "done" for name in NODES))
    audited = ask("node2", "chain verify --reexecute")
    assert (audited["is_valid"], [task["reexecuted"] for task in audited["reexecution"]]) == (True, [1])
    assert "only a decision changes" in refusal("node2", "validator bond 1")

    ask("node2", "decision draft --add-validator node1 --remove-validator node0 -o draft.json")
    for name in NODES:
        ask(name, f"decision approve draft.json -o {name}.json --yes")
    assert "2 of 3 members have approved" in refusal("node2", "decision apply node0.json node1.json")
    ask("node2", "decision apply node0.json node1.json node2.json")

    catch_up("node0", "node2")
    ask("node0", f"transfer --to {account(NODES[2])} --amount 0.1")
    catch_up("node2", "node0")
    assert [one["account"] for one in ask("node2", "validator list") if one["votes"]] == [
        ask("node1", "status")["account"]
    ]
    ask("node2", "proof balance -o balance.proof")
    read("proof", "check", "balance.proof", "--genesis", "genesis.json", "--trusting-period", "any")

    do("node2", "stop")
    stopped = run("chain", "verify", "--reexecute", "--home", "node2")
    assert (stopped.exit_code, "models are missing" in stopped.stdout) == (1, True), "the audit had fetched these"
    assert "no learning round could be recomputed: start the node" in " ".join(stopped.stderr.split())
