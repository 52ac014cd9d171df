"""The requests that a release has left unconfirmed, or has recorded, are recognised after an update."""

import pytest

from bflnode.node.operations import drafting
from bflnode.studies import connect
from tests.node.command_line import read
from tests.node.paying import cancel_all, paying_home, published, with_default
from tests.node.studies.test_paid_once import with_four_sites

from .released import FORMAT_12, RELEASES, has
from .shared_releases import preloaded_release, release_case

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
from contextlib import suppress
from click.testing import CliRunner
from bflnode.node.cli import bflnode
from bflnode.node.operations import sending
from bflnode.studies import connect

def interrupt(*arguments, wait=sending.wait_for_block):
    wait(*arguments)
    raise KeyboardInterrupt

home, seed, *command = sys.argv[1:]
connect(home).train("linear", name="confirmed", seed=int(seed))
sending.wait_for_block = interrupt
with suppress(KeyboardInterrupt):
    connect(home).train(seed=int(seed))
CliRunner().invoke(bflnode, command)
"""


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with paying_home(tmp_path_factory.mktemp("p"), tokens=100) as home:
        yield home


@pytest.mark.parametrize(
    ("commit", "seed"),
    [release_case(one, one, seed) for seed, one in enumerate(RELEASES[RELEASES.index(FORMAT_12) :], 6)],
)
def test_each_request_is_paid_once_although_members_and_defaults_have_changed(
    home, commit, seed, tmp_path, monkeypatch
):
    if not has(commit):
        pytest.skip("needs the repository's history")
    cancel_all(home)
    before = len(published(home))
    command = "task", "publish", "--name", commit, "--set", "architecture=linear/1x8x8/10", "--yes", "--home", home.root
    (program := tmp_path / "program.py").write_text(PROGRAM)
    preloaded_release(commit).python_at(home, program, seed, *command, "--set", "rounds=2")
    paid = published(home)[before:]
    monkeypatch.setattr(drafting, "with_network_defaults", with_four_sites)
    node = connect(home.root, report=lambda _: None)

    with with_default("training.epochs", 2), with_default("seed", 2), with_default("clusters", 3):
        repeated = node.train("linear", name="confirmed", seed=seed).id, node.train(seed=seed).id
        cancel_all(home)
        changed = read(*command, "--set", "rounds=3")["id"]
        resumed = read(*command, "--set", "rounds=2")

    assert ([*repeated, resumed["id"]], resumed["is_resumed"]) == (paid, True)
    assert resumed["sent_ms"] == pytest.approx(read("tx", paid[-1], "--home", home.root)["time_ms"], abs=120_000)
    assert published(home)[before:] == [*paid, changed]
