"""The requests that a release has left unconfirmed, or has recorded, are recognised after an update."""

import pytest

from bflnode.node.actions.publishing import drafting
from bflnode.studies import connect
from tests.node.command_line import read
from tests.node.paying import cancel_all, published, with_default
from tests.node.studies.test_paid_once import with_four_sites

from .paid_by_release import paid_by_release
from .released import LAST_RELEASE, has

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
from contextlib import suppress
from click.testing import CliRunner
from bflnode.node.cli.root import bflnode
from bflnode.node.actions import sending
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


@pytest.mark.skipif(not has(LAST_RELEASE), reason="needs the repository's history")
def test_each_request_is_paid_once_although_members_and_defaults_have_changed(short_path, tmp_path, monkeypatch):
    seed, options = 6, ("--name", "command", "--set", "architecture=linear/1x8x8/10", "--yes")
    command = "task", "publish", *options, "--home", short_path / "node0"
    (program := tmp_path / "program.py").write_text(PROGRAM)

    with paid_by_release(LAST_RELEASE, short_path, program, (seed, *command, "--set", "rounds=2")) as home:
        paid = published(home)
        monkeypatch.setattr(drafting, "with_network_defaults", with_four_sites)
        node = connect(home.root, report=lambda _: None)

        with with_default("training.epochs", 2), with_default("seed", 2), with_default("clusters", 3):
            repeated = node.train("linear", name="confirmed", seed=seed).id, node.train(seed=seed).id
            cancel_all(home)
            changed = read(*command, "--set", "rounds=3")["id"]
            resumed = read(*command, "--set", "rounds=2")

        assert ([*repeated, resumed["id"]], resumed["is_resumed"]) == (paid, True)
        sent_ms = read("tx", paid[-1], "--home", home.root)["time_ms"]
        assert resumed["sent_ms"] == pytest.approx(sent_ms, abs=120_000)
        assert published(home) == [*paid, changed]
