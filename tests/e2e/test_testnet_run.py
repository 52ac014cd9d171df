"""`bflnode testnet run`: a network that is made, learns, is checked and is gone, whatever ends it."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bflnode.node.chain.task_result import description_files
from bflnode.node.testnets.processes import kill, launcher_client
from bflnode.node.testnets.running.restarts import MAX_RESTARTS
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


def test_a_killed_node_is_restarted_at_once_until_it_has_ended_too_often(short_path: Path) -> None:
    with run_that_learns(short_path) as (process, network):
        home = network.testnet.home("node1")
        for _ in range(MAX_RESTARTS):
            kill(home)
            assert process.stderr is not None
            next(line for line in process.stderr if "node1 ended unexpectedly: starting again" in line)
            next(line for line in process.stderr if " of 1000" in line)
        kill(home)
        assert "node1 has ended 4 times" in process.communicate(timeout=DEADLINE_S)[1]
        assert process.returncode == 1


def test_an_interrupted_trial_resumes_by_the_printed_command_with_all_scores(
    short_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(short_path)
    rows = [f"{20 + row / 3:.1f},{row % 7}.5,{'ill' if row > 90 else 'healthy'}" for row in range(180)]
    Path("visits.csv").write_text("\n".join(["age,dose,diagnosis", *rows]))
    options = "--data visits.csv --outcome diagnosis --architecture trees -v 3 --rounds 8"
    with subprocess.Popen(
        command("testnet", "run", *options.split()),
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        assert process.stderr is not None
        next(line for line in process.stderr if re.search("round [3-8] of 8", line))
        blobs = Path("visits-trial/node0/data/blobs")
        eventually("blobs are linked", lambda: any(path.stat().st_nlink == 3 for path in blobs.glob("??/*")))
        process.send_signal(signal.SIGINT)
        advice = process.stderr.read().split("`")[-2]
    assert (process.returncode, advice) == (130, "bflnode testnet resume visits-trial")

    report = json.loads(run_program(*advice.split()[1:], "--json"))

    assert report["passed"]
    assert [line["number"] for line in report["rounds"] if line["control_accuracy"]] == list(range(1, 9))
    assert [site["status"] for site in report["models"].values()] == ["scored"] * 3
    task = Network(short_path / "visits-trial").testnet.homes[0].load_genesis().tasks[0]
    own_copies = {blob.hex() for blob in description_files(task)}  # these cannot be recomputed
    files = [path for path in Path("visits-trial").glob("node*/data/blobs/??/*") if path.name not in own_copies]
    assert len({path.stat().st_ino for path in files}) == len({path.name for path in files})
    assert Network(short_path / "visits-trial").pids() == {}
