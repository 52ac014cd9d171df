"""`bflnode testnet run`: a network that is made, learns, is checked and is gone, whatever ends it."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bflnode.node.testnets.processes import launcher_client
from tests.e2e.network import DEADLINE_S, Network, checks, command, eventually, run_program


def test_a_run_trains_clusters_aggregates_and_pays_and_every_check_holds(tmp_path: Path) -> None:
    kept = tmp_path / "net"

    report = json.loads(run_program("testnet", "run", "-v", "4", "--rounds", "3", "--keep", str(kept), "--json"))

    assert report["passed"]
    assert checks(report) == dict.fromkeys(("rounds", "heads", "supply", "models", "payouts", "chain"), True)
    assert [line["number"] for line in report["rounds"]] == [1, 2, 3]
    for line in report["rounds"]:
        assert sum(line["clusters"]) == len([entry for entry in line["payments"] if entry["net"] > 0])
        assert sum(entry["net"] for entry in line["payments"]) + line["aggregator_income"] == 20_000_000
        assert None not in (line["received_accuracy"], line["post_accuracy"], line["control_accuracy"], line["loss"])
    assert report["rounds"][-1]["post_accuracy"] > report["rounds"][0]["received_accuracy"]
    assert all(line["after"] == line["before"] + line["earned"] for line in report["balances"])
    network = Network(kept)
    assert network.pids() == {}
    assert not launcher_client(network.testnet).is_alive()


@contextmanager
def run_that_learns(folder: Path) -> "Iterator[tuple[subprocess.Popen[str], Network]]":
    """A run in its first learning round, and its network, which is in a folder."""
    with subprocess.Popen(
        command("testnet", "run", "-v", "2", "--rounds", "1000", "--no-control"),
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(folder)},
        # Tests that run in the background of a shell inherit an ignored SIGINT, which Python leaves as it is.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        try:
            assert process.stderr is not None
            next(line for line in process.stderr if "round 1 of 1000" in line)
            (made,) = folder.glob("bflnet-*")
            yield process, Network(made)
        finally:
            process.kill()


def test_an_interrupted_run_leaves_no_process_and_no_folder(short_path: Path) -> None:
    with run_that_learns(short_path) as (process, network):
        pids = network.pids()
        launcher = launcher_client(network.testnet)
        assert len(pids) == 2

        process.send_signal(signal.SIGINT)

        assert process.wait(DEADLINE_S) == 130
    assert list(short_path.glob("bfl*")) == []
    assert not launcher.is_alive()
    assert not [pid for pid in pids.values() if Path(f"/proc/{pid}").exists()]


def test_nothing_goes_on_when_a_run_is_killed(short_path: Path) -> None:
    with run_that_learns(short_path) as (_, network):
        assert len(network.pids()) == 2
    eventually("all nodes have ended", lambda: network.pids() == {})
    eventually("the launcher has ended", lambda: not launcher_client(network.testnet).is_alive())
