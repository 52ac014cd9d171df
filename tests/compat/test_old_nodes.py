"""A network of the last release is updated one node at a time, and each side verifies the other's blocks."""

import json
import os
import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

from bflnode.node.api.chain_types import Status
from bflnode.node.config.home import Home
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import load_testnet
from bflnode.storage.blob_store import BlobStore
from tests.compat.archives import unpack
from tests.compat.conftest import Launch
from tests.compat.released import (
    FORMAT_12,
    RELEASES,
    REPOSITORY,
    VERSION_0_12,
    Released,
    has,
)
from tests.compat.shared_releases import preloaded_release, release_case
from tests.compat.test_frozen_consortium import (
    assert_reexecuted,
)
from tests.e2e.network import DEADLINE_S, eventually
from tests.node.command_line import read

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not has(VERSION_0_12), reason="needs the repository's history")]


@pytest.mark.parametrize("commit", [release_case(commit, commit) for commit in RELEASES])
def test_a_preloaded_release_runs_its_own_code(commit: str, tmp_path: Path) -> None:
    release, program = preloaded_release(commit), tmp_path / "modules.py"
    program.write_text("import sys\nprint(sys.modules['bflnode.node.daemon'].__file__)")

    assert Path(release.python(program).strip()).is_relative_to(release.folder)


def test_a_network_is_updated_as_the_page_says_during_a_task_and_loses_no_round(
    tmp_path: Path, short_path: Path, launch: Launch
) -> None:
    """Each round waits for all four sites, and the task is too long to end before the last update."""
    old, folder = preloaded_release(VERSION_0_12), short_path / "net"
    starting = launch(folder, old)
    options = ("--rounds", 1000, "--samples", 300, "--epochs", 1, "--no-control", "--set", "wait_for_all=true")
    old.cli("testnet", "init", "-v", 4, "-o", folder, *options)
    network = load_testnet(folder)
    first, last = network.homes[0], network.homes[-1]
    starting.wait()

    try:
        old.cli("testnet", "up", folder)
        for home in network.homes:
            wait_for_a_round(last)
            assert runs(old, home)
            update(home, old, tmp_path / home.root.name)
            assert not runs(old, home)
        wait_for_a_round(last)
    finally:
        processes.down(network)

    rounds = [read("round", number, "--home", last.root) for number in range(1, status_of(last)["settled_rounds"] + 1)]
    assert len(rounds) > len(network.homes)
    assert min(map(included_sites, rounds)) >= 3, "only the stopped node's update may be unavailable"
    assert {(one["attempt"], len(one["clients"])) for one in rounds} == {(0, 4)}
    for source, target in product(network.homes, (first, last)):  # a node lacks the files of a round that it missed
        theirs, ours = BlobStore(source.blobs), BlobStore(target.blobs)
        for blob in set(theirs.list()) - set(ours.list()):
            ours.put_file(theirs.path(blob))
    verify = ("chain", "verify", "--reexecute", "--home")
    assert_reexecuted(read(*verify, first.root), 1)
    assert_reexecuted(json.loads(old.cli(*verify, last.root, "--json")), 1)


def test_an_unfinished_experiment_of_edition_12_ends_on_the_same_blocks_as_with_its_release(tmp_path: Path) -> None:
    theirs, ours = (unpack("12/sampled", tmp_path / name) / "results" for name in ("old", "new"))

    preloaded_release(FORMAT_12).cli("experiment", "resume", theirs)
    read("experiment", "resume", ours)

    before, now = ([one["head"] for one in read("experiment", "list", path)["runs"]] for path in (theirs, ours))
    assert (now, len(set(now))) == (before, 3)


def status_of(home: Home) -> Status:
    """What a node says, once it answers."""
    return eventually(f"{home.root} answers", lambda: processes.status_of(home).status)


def runs(release: Released, home: Home) -> bool:
    """Whether a node has a release's code. Its status cannot say: the version there is that of the installation."""
    return bytes(release.folder) in Path(f"/proc/{processes.status_of(home).pid}/environ").read_bytes()


def included_sites(settled: dict) -> int:
    return sum(client["exclusion"] == "none" for client in settled["clients"])


def wait_for_a_round(home: Home) -> None:
    """Wait until the nodes, in their present versions, have settled a further round with all four updates."""
    before = status_of(home)["settled_rounds"]

    def is_complete() -> bool:
        latest = status_of(home)["settled_rounds"]
        return latest > before and included_sites(read("round", latest, "--home", home.root)) == 4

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
