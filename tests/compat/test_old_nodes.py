"""Nodes of a release and of this version in one network: same blocks, and each side verifies the other's."""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from bflnode.client import connect
from bflnode.node.config.home import Home
from bflnode.node.testnets import homes, processes
from tests.compat.archives import awake, recorded, unpack, upgrade, without_baselines
from tests.compat.conftest import Launch
from tests.compat.consortium import ARCHIVED, DONE, UNFINISHED
from tests.compat.released import (
    FORMAT_1,
    FORMAT_3,
    FORMAT_4,
    FORMAT_5,
    FORMAT_6,
    FORMAT_7,
    FORMAT_8,
    FORMAT_9,
    FORMAT_10,
    FORMAT_11,
    FORMAT_12,
    RELEASES,
    REPOSITORY,
    Released,
    has,
)
from tests.compat.shared_releases import preloaded_release, release_case, runs_release
from tests.compat.test_frozen_consortium import (
    assert_reexecuted,
    assert_repeats_finished_tasks,
    restore,
    trust_head,
    wait_for_tasks,
)
from tests.e2e.network import DEADLINE_S, eventually
from tests.fork_server import fork_launcher
from tests.node.command_line import complaint, read
from tests.node.duties.test_waiting import wide_dataset
from tests.ready_python import ready_python

ROUNDS = 2

BY_FORMAT = {
    5: ("fifth", FORMAT_5),
    6: ("sixth", FORMAT_6),
    7: ("seventh", FORMAT_7),
    8: ("eighth", FORMAT_8),
    9: ("ninth", FORMAT_9),
    10: ("tenth", FORMAT_10),
    11: ("eleventh", FORMAT_11),
    12: ("twelfth", FORMAT_12),
}
"""Each release's name in test ids, and its commit."""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not has(FORMAT_1), reason=f"the repository's history isn't here: {FORMAT_1} is needed"),
]


def archive_cases(kind: str, *formats: int) -> list[object]:
    """A case for each format, with its archive of a kind and its release's commit."""
    archives = {f"{number}/{kind}": BY_FORMAT[number] for number in formats}
    return [release_case(commit, one, commit, id=f"{one}-{name}") for one, (name, commit) in archives.items()]


@pytest.fixture(scope="module")
def old() -> Released:
    """The first release."""
    return preloaded_release(FORMAT_1)


@pytest.mark.parametrize("commit", [release_case(commit, commit) for commit in RELEASES])
def test_a_preloaded_release_runs_its_own_code(commit: str, tmp_path: Path) -> None:
    release, program = preloaded_release(commit), tmp_path / "modules.py"
    program.write_text("import sys\nprint(sys.modules['bflnode.node.daemon'].__file__)")

    assert Path(release.python(program).strip()).is_relative_to(release.folder)


def test_old_and_new_nodes_learn_together_and_verify_each_other_and_one_is_updated_as_the_page_says(
    old: Released, tmp_path: Path, short_path: Path, launch: Launch
) -> None:
    theirs, ours = short_path / "old", short_path / "new"
    starting = launch(theirs, old)
    fork_launcher(ours / "run")
    options = ("--rounds", ROUNDS, "--samples", "300", "--epochs", "1", "--no-control")
    old.cli("testnet", "init", "-v", "4", "-o", theirs, *options)
    networks = split(theirs, ours)
    starting.wait()

    old.cli("testnet", "up", theirs)
    processes.up(networks[1])
    eventually("all have settled all rounds", lambda: all(is_done(network) for network in networks))
    assert "tokens at stake: update them first" in complaint(upgrade(networks[1], short_path), 1)
    [_, outdated] = networks[0].homes
    update(outdated, old, tmp_path / "programs")
    assert outdated.rpc_token_file.exists(), "the old version had none"
    for network in networks:
        processes.down(network)

    heads = [read("chain", "head", "--home", home.root) for network in networks for home in network.homes]
    assert heads == heads[:1] * 4
    verified = [
        read("chain", "verify", "--reexecute", "--home", theirs / "node0"),
        json.loads(old.cli("chain", "verify", "--reexecute", "--home", ours / "node2", "--json")),
    ]
    for found in verified:
        assert found["is_valid"], found["fault"]
        assert [task["reexecuted"] for task in found["reexecution"]] == [ROUNDS]


def test_an_old_node_stops_at_an_upgrade_says_why_and_catches_up_after_its_update(
    old: Released, short_path: Path, launch: Launch
) -> None:
    theirs, ours = short_path / "old", short_path / "new"
    starting = launch(theirs, old)
    fork_launcher(ours / "run")
    old.cli("testnet", "init", "-v", "4", "-o", theirs, "--rounds", "1000", "--samples", "300", "--no-control")
    outdated, updated = split(theirs, ours, stay=1)
    starting.wait()
    old.cli("testnet", "up", theirs)
    processes.up(updated)
    eventually("all have settled a round", lambda: all(map(rounds_of, (*outdated.homes, *updated.homes))))

    applied = upgrade(updated, short_path)
    assert applied.exit_code == 0, applied.output
    assert "warning: if an approving validator restarts, the chain halts" in applied.stderr
    upgraded = json.loads(applied.stdout)["height"]

    [left] = outdated.homes
    eventually("the old node says why", lambda: "this node speaks 2" in left.log_file.read_text())
    payer, payee = updated.homes[:2]  # learning may long wait for the client that is gone: a transfer doesn't
    to = read("account", "--home", payee.root)["account"]
    read("transfer", "--to", to, "--amount", "0.000001", "--no-wait", "--home", payer.root)
    eventually("the others go on", lambda: height_of(payer) > upgraded)
    assert height_of(left) < upgraded
    processes.down(outdated)
    name = left.root.name
    move([name], theirs, ours)
    whole = homes.load_testnet(ours)
    processes.up(whole, [name])
    eventually("it catches up", lambda: height_of(whole.home(name)) > upgraded)
    processes.down(whole)


@runs_release(FORMAT_3)
def test_a_node_of_format_3_and_an_updated_one_finish_a_private_task_and_run_a_new_one(
    short_path: Path, launch: Launch
) -> None:
    release = preloaded_release(FORMAT_3)
    theirs, ours = awake(unpack("3/tabular", short_path / "old")).directory, short_path / "new"
    starting = launch(theirs, release)
    fork_launcher(ours / "run")
    networks = split(theirs, ours, stay=1)
    [outdated], [updated] = (network.homes for network in networks)
    order = theirs / "sites" / "study.toml"
    order.write_text(order.read_text().replace('"study"', '"next"').replace("rounds = 4", "rounds = 1"))
    starting.wait()

    try:
        release.cli("testnet", "up", theirs)
        processes.up(networks[1])
        eventually("the frozen task is done", lambda: rounds_of(outdated) == rounds_of(updated) == 7)
        read("task", "publish", order, "--yes", "--home", updated.root)
        eventually("the new task is done", lambda: rounds_of(outdated) == rounds_of(updated) == 8)
    finally:
        for network in networks:
            processes.down(network)

    assert read("chain", "head", "--home", outdated.root) == read("chain", "head", "--home", updated.root)
    assert [one["included"] for one in read("task", "show", "next", "--home", updated.root)["participants"]] == [1, 1]


@runs_release(FORMAT_4)
def test_a_node_of_format_4_and_updated_ones_finish_masked_tasks_and_run_a_new_analysis(
    tmp_path: Path, short_path: Path, launch: Launch
) -> None:
    release = preloaded_release(FORMAT_4)
    theirs, ours = awake(unpack("4/studies", short_path / "old")).directory, short_path / "new"
    starting = launch(theirs, release)
    fork_launcher(ours / "run")
    networks = split(theirs, ours, stay=1)
    [east], [north, south] = (network.homes for network in networks)
    order = theirs / "sites" / "curves.toml"
    order.write_text(order.read_text().replace('"curves"', '"next"'))
    starting.wait()

    def has_finished(home: Home) -> bool:
        with connect(home.root) as node:
            return [task["status"] for task in node.tasks()][-3:] == ["done"] * 3 and node.tasks()[-1]["name"] == "next"

    try:
        release.cli("testnet", "up", theirs)
        processes.up(networks[1])
        read("task", "publish", order, "--yes", "--home", south.root)
        eventually("east knows the task", lambda: read("task", "list", "--home", east.root)[-1]["name"] == "next")
        release.cli("task", "approve", "next", "--exact", "--home", east.root)
        eventually("all tasks are done", lambda: all(map(has_finished, (east, north, south))))
    finally:
        for network in networks:
            processes.down(network)

    for task, same in {"again": "hazards", "next": "curves"}.items():
        before = recorded(theirs, "rpc")[f"analysis {same}"]
        result = ("task", "result", task, "-o", tmp_path / f"{task}.proof", "--home", south.root, "--json")
        now = json.loads(release.cli(*result))
        assert (now["status"], now["curves"], now["variables"]) == ("finished", before["curves"], before["variables"])


@runs_release(FORMAT_5)
def test_a_validator_and_a_follower_of_format_5_finish_their_tasks_with_updated_nodes_and_run_a_new_one(
    short_path: Path, launch: Launch
) -> None:
    fifth = preloaded_release(FORMAT_5)
    theirs, ours = awake(restore(short_path / "old")).directory, short_path / "new"
    starting = launch(theirs, fifth)
    fork_launcher(ours / "run")
    (ours / "testnet.json").write_text((theirs / "testnet.json").read_text())
    move(["north", "south"], theirs, ours)
    outdated, updated = homes.load_testnet(theirs), homes.load_testnet(ours)
    order = theirs / "sites" / "next.toml"
    order.write_text('name = "next"\narchitecture = "mlp/1x2x2/2"\nreward = 0.01\nrounds = 3\nmin_participants = 4\n')
    starting.wait()

    try:
        fifth.cli("testnet", "up", theirs, "east")
        processes.up(updated)
        trust_head(theirs / "west", ours / "north")
        fifth.cli("testnet", "up", theirs, "west")
        read("task", "publish", order, "--yes", "--home", ours / "south")
        for network, cli in ((outdated, fifth.cli), (updated, read)):
            for home in network.homes:
                with connect(home.root) as node:
                    eventually("it knows the task", lambda: node.tasks()[-1]["name"] == "next")
                cli("task", "approve", "next", "--home", home.root)
        wait_for_tasks([home.root for home in (*outdated.homes, *updated.homes)], (*UNFINISHED, "next"))
    finally:
        processes.down(outdated)
        processes.down(updated)

    assert_repeats_finished_tasks(theirs, ours / "north")
    assert [one["included"] for one in read("task", "show", "next", "--home", ours / "north")["participants"]] == [
        3
    ] * 4
    verified = json.loads(fifth.cli("chain", "verify", "--reexecute", "--home", ours / "north", "--json"))
    assert_reexecuted(verified, len(ARCHIVED + DONE + UNFINISHED) + 1)


@pytest.mark.parametrize(("archive", "commit"), archive_cases("defaults", 6, 7, 9, 10, 11, 12))
def test_released_validators_finish_a_screened_task_with_updated_ones(
    archive: str, commit: str, short_path: Path, launch: Launch
) -> None:
    release = preloaded_release(commit)
    theirs, ours = without_baselines(awake(unpack(archive, short_path / "old"))).directory, short_path / "new"
    starting = launch(theirs, release)
    fork_launcher(ours / "run")
    outdated, updated = split(theirs, ours)
    starting.wait()

    try:
        release.cli("testnet", "up", theirs)
        processes.up(updated)
        wait_for_tasks([home.root for home in (*outdated.homes, *updated.homes)], ("0",))
    finally:
        processes.down(outdated)
        processes.down(updated)

    verify = ("chain", "verify", "--reexecute", "--home")
    assert_reexecuted(json.loads(release.cli(*verify, updated.homes[0].root, "--json")), 1)
    assert_reexecuted(read(*verify, outdated.homes[0].root), 1)


@pytest.mark.parametrize(
    "commit", [release_case(commit, commit, id=name) for number, (name, commit) in BY_FORMAT.items() if number >= 6]
)
def test_released_nodes_and_updated_ones_exchange_models_of_several_chunks(
    commit: str, tmp_path: Path, short_path: Path, launch: Launch
) -> None:
    release = preloaded_release(commit)
    theirs, ours = short_path / "old", short_path / "new"
    starting = launch(theirs, release)
    fork_launcher(ours / "run")
    data = ("--dataset", "npz", "--data", wide_dataset(tmp_path), "--architecture", "mlp/1x96x96/2")
    options = ("--rounds", ROUNDS, "--epochs", "2", "--no-control")
    release.cli("testnet", "init", "-v", "4", "-o", theirs, *data, *options)
    networks = split(theirs, ours)
    starting.wait()

    try:
        release.cli("testnet", "up", theirs)
        processes.up(networks[1])
        eventually("all have settled all rounds", lambda: all(map(is_done, networks)))
    finally:
        for network in networks:
            processes.down(network)

    task = read("task", "show", "0", "--home", networks[1].homes[0].root)
    assert [one["included"] for one in task["participants"]] == [ROUNDS] * 4


@pytest.mark.parametrize(
    ("archive", "commit"), [*archive_cases("experiment", 5, 6, 7, 8, 9), *archive_cases("sampled", 10, 11, 12)]
)
def test_an_unfinished_experiment_ends_on_the_same_blocks_as_with_its_release(
    archive: str, commit: str, tmp_path: Path
) -> None:
    theirs, ours = (unpack(archive, tmp_path / name) / "results" for name in ("old", "new"))

    preloaded_release(commit).cli("experiment", "resume", theirs)
    read("experiment", "resume", ours)

    before, now = ([one["head"] for one in read("experiment", "list", path)["runs"]] for path in (theirs, ours))
    assert (now, len(set(now))) == (before, 3)


def update(home: Home, old: Released, folder: Path) -> None:
    """Update a running node by the commands of the page, of which `pip install` brings the present version."""
    page = (REPOSITORY / "docs" / "how-to/upgrading.md").read_text(encoding="utf-8")
    block = page.partition("## Updating a running network")[2].partition("```console\n")[2].partition("```")[0]
    programs = {
        "bflnode": f'test -e {folder}/new && exec {ready_python()} -m bflnode.node.cli "$@"\n'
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


def split(theirs: Path, ours: Path, stay: int = 2) -> list[homes.Testnet]:
    """Move all but the first of a testnet's homes into a folder of their own, for another version's commands."""
    settings = json.loads((theirs / "testnet.json").read_text())
    (ours / "testnet.json").write_text(json.dumps({**settings, "nodes": []}))
    move(settings["nodes"][stay:], theirs, ours)
    return [homes.load_testnet(theirs), homes.load_testnet(ours)]


def move(names: Sequence[str], source: Path, target: Path) -> None:
    """Move homes from one testnet's folder into another's."""
    for name in names:
        (source / name).rename(target / name)
    for directory in (source, target):
        settings = json.loads((directory / "testnet.json").read_text())
        nodes = sorted(path.parent.name for path in directory.glob("*/config"))
        (directory / "testnet.json").write_text(json.dumps({**settings, "nodes": nodes}))


def rounds_of(home: Home) -> int:
    """Learning rounds that a running node has settled; none while it doesn't answer."""
    status = processes.status_of(home).status
    return 0 if status is None else int(status["settled_rounds"])


def height_of(home: Home) -> int:
    """The last block of a running node."""
    status = eventually(f"{home.root} answers", lambda: processes.status_of(home).status)
    return int(status["height"])


def is_done(network: homes.Testnet) -> bool:
    """Whether all nodes of a network have settled all learning rounds."""
    found = processes.statuses(network)
    return all(node.status is not None and node.status["settled_rounds"] == ROUNDS for node in found)
