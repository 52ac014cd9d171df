"""`testnet resume` refuses at once, with the cause, if the sites would not go on."""

import re
import shlex
import shutil

import pytest

from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.refusing_sites import require_willing_sites
from tests.node.command_line import complaint, run
from tests.ready_python import starting_at_once

from .test_one_dataset import init, visits, write_csv

pytestmark = pytest.mark.slow


@pytest.fixture
def trial(short_path, monkeypatch):
    monkeypatch.chdir(short_path)
    data = "--data", write_csv(visits()), "--outcome", "Befund", "--unit", "patient_id"
    init(*data, "-v", 3, "--architecture", "trees", "--rounds", 200, "--no-control")
    return short_path / "net"


def test_a_copy_is_refused_until_the_advised_confirmation(trial):
    copy = shutil.copytree(trial, trial.with_name("a copy"))

    said = complaint(run("testnet", "resume", copy), 1)

    assert "3 of 3 sites would refuse" in said
    command, option = re.search(r"`bflnode (.*?)` .* `(--home .*?)`", said).groups()
    assert run(*shlex.split(f"{command} {option}"), "--yes").exit_code == 0
    require_willing_sites(load_testnet(copy))


@pytest.mark.release
def test_trees_cannot_go_on_after_a_withdrawal(trial):
    net = load_testnet(trial)
    with starting_at_once():
        try:
            processes.up(net)
            assert processes.poll(
                lambda: all(one.status["settled_rounds"] for one in processes.statuses(net)) or None, 240
            )
        finally:
            processes.down(net)
    require_willing_sites(net)
    assert run("data", "withdraw", "1003", "--yes", "--home", trial).exit_code == 0

    said = complaint(run("testnet", "resume", trial), 1)

    assert re.search("1 of 3 sites would refuse, and the task needs 3. node.: its data has changed", said)
