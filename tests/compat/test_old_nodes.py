"""A network of the last release is updated one node at a time, while its tasks run."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet as Network
from bflnode.node.testnets.folder import load_testnet
from bflnode.storage.blob_store import BlobStore
from tests.compat.conftest import Launch
from tests.compat.released import LAST_RELEASE, REPOSITORY, Released, has
from tests.compat.shared_releases import preloaded_release
from tests.compat.test_frozen_consortium import (
    assert_reexecuted,
    wait_for_tasks,
)
from tests.e2e.network import DEADLINE_S, eventually
from tests.node.command_line import read, run

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not has(LAST_RELEASE), reason="needs the repository's history")]

VERIFY = ("chain", "verify", "--reexecute", "--home")

SHORT_TASK = ("architecture=linear/1x8x8/10", "rounds=2", "reward=0.01", "min_participants=4", "wait_for_all=true")


def test_a_preloaded_release_runs_its_own_code(tmp_path: Path) -> None:
    release, program = preloaded_release(LAST_RELEASE), tmp_path / "modules.py"
    program.write_text("import sys\nprint(sys.modules['bflnode.node.daemon'].__file__)")

    assert Path(release.python(program).strip()).is_relative_to(release.folder)


def test_a_network_is_updated_as_the_page_says_and_its_tasks_lose_no_round(
    tmp_path: Path, short_path: Path, launch: Launch
) -> None:
    """Each round waits for all four sites, so the test decides when a task goes on.

    Task 0 is too long to end. Task 1, which the release publishes, waits for the last site's approval.
    """
    old, folder = preloaded_release(LAST_RELEASE), short_path / "net"
    starting = launch(folder, old)
    options = ("--rounds", 1000, "--samples", 300, "--epochs", 1, "--no-control", "--set", "wait_for_all=true")
    old.cli("testnet", "init", "-v", 4, "-o", folder, *options)
    network = load_testnet(folder)
    first, last = network.homes[0], network.homes[-1]
    change_settings(last, {"tasks": {"automatic": False}})
    old.cli("task", "approve", 0, "--home", last.root)
    publish = (
        "task",
        "publish",
        *(f"--set={one}" for one in SHORT_TASK),
        "--yes",
        "--home",
        first.root,
        "--name",
        "earlier",
    )
    starting.wait()

    try:
        old.cli("testnet", "up", folder)
        old.cli(*publish)
        eventually("three sites have registered", lambda: len(shown(last, 1)["participants"]) == 3)
        for home in network.homes:
            wait_for_a_round(last)
            assert runs(old, home)
            update(home, old, tmp_path / home.root.name)
            assert not runs(old, home)
        wait_for_a_round(last)

        assert run("stop", "--home", first.root).exit_code == 0
        copy_files(network, first)
        assert_reexecuted(json.loads(old.cli(*VERIFY, first.root, "--json")), 1)
        assert run("start", "--background", "--home", first.root).exit_code == 0
        read("task", "approve", 1, "--home", last.root)
        wait_for_a_round(last)
        settled = shown(last, 0)["round"] - 1
        requester = min(network.homes, key=Home.load_account)
        read("task", "cancel", 0, "--home", requester.root)
        wait_for_tasks([last.root], ("1",))
    finally:
        processes.down(network)

    rounds = [read("round", number, "--task", 0, "--home", last.root) for number in range(1, settled + 1)]
    rounds += [read("round", number, "--task", 1, "--home", last.root) for number in (1, 2)]
    assert settled > len(network.homes)
    assert min(map(included_sites, rounds)) >= 3, "only the stopped node's update may be unavailable"
    assert {(one["attempt"], len(one["clients"])) for one in rounds} == {(0, 4)}
    copy_files(network, last)
    assert_reexecuted(read(*VERIFY, last.root), 2)


def shown(home: Home, task: int) -> dict:
    """A task as a node shows it, once the node has it."""
    command = ("task", "show", task, "--json", "--home", home.root)
    return json.loads(eventually(f"{home.root} has task {task}", lambda: run(*command).stdout or None))


def copy_files(network: Network, target: Home) -> None:
    """Give a stopped node the files of the rounds that it has missed."""
    ours = BlobStore(target.blobs)
    for theirs in (BlobStore(home.blobs, is_shared=True) for home in network.homes):
        for blob in set(theirs.list()) - set(ours.list()):
            ours.put_file(theirs.path(blob))


def runs(release: Released, home: Home) -> bool:
    """Whether a node has a release's code. Its status cannot say: the version there is that of the installation."""
    return bytes(release.folder) in Path(f"/proc/{processes.status_of(home).pid}/environ").read_bytes()


def included_sites(settled: dict) -> int:
    return sum(client["exclusion"] == "none" for client in settled["clients"])


def wait_for_a_round(home: Home) -> None:
    """Wait until the nodes, in their present versions, have settled a further round of task 0 with all four updates."""
    before = shown(home, 0)["round"] - 1

    def is_complete() -> bool:
        latest = shown(home, 0)["round"] - 1
        return latest > before and included_sites(read("round", latest, "--task", 0, "--home", home.root)) == 4

    eventually("a complete round is settled", is_complete)


def update(home: Home, old: Released, folder: Path) -> None:
    """Update a running node by the commands of the page, of which `pip install` brings the present version."""
    page = (REPOSITORY / "docs" / "how-to/upgrading.md").read_text(encoding="utf-8")
    block = page.partition("## Updating a running network")[2].partition("```console\n")[2].partition("```")[0]
    programs = {
        "bflnode": f'test -e {folder}/new && exec {sys.executable} -m bflnode.node.cli "$@"\n'
        f'PYTHONPATH={old.folder} exec {old.interpreter} -m bflnode.node.cli "$@"',
        "pip": f"touch {folder}/new",
        "sleep": "exec /bin/sleep 0.2",
    }
    folder.mkdir()
    for name, text in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n", encoding="utf-8")
        (folder / name).chmod(0o755)
    environment = {**os.environ, "PATH": f"{folder}:{os.environ['PATH']}", "BFLNODE_HOME": str(home.root)}
    script = "set -e\n" + "".join(line.removeprefix("$ ") for line in block.splitlines(keepends=True))
    done = subprocess.run(
        ["sh", "-c", script],
        env={**environment, "PYTHONSAFEPATH": "1", "OMP_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
