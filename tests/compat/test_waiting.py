"""A client gets a deferred baseline, which only a waiting caller can start, from a node of 0.12.0."""

import subprocess

import pytest

from bflnode.node.config.home import Home
from bflnode.node.testnets import processes
from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE
from bflnode.studies import connect
from tests.compat.released import VERSION_0_12, has
from tests.compat.shared_releases import preloaded_release
from tests.e2e.network import DEADLINE_S, eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not has(VERSION_0_12), reason="the repository's history isn't here")]

LIMITS = {"MAX_CONCURRENT_BYTES": 0}

BUSY_NODE = f"""
import runpy
from bflnode.node.duties import baseline_schedule

vars(baseline_schedule).update({LIMITS})
baseline_schedule.BaselineSchedule.is_site_training = lambda _: True
runpy.run_module("bflnode.node.cli", run_name="__main__")
"""


@pytest.fixture
def old():
    return preloaded_release(VERSION_0_12)


@pytest.fixture
def home(old, short_path):
    old.cli("testnet", "init", "-v", "1", "-o", short_path / "net", "--rounds", "1", "--samples", "300")
    return Home(short_path / "net" / "node0")


def test_a_new_client_gets_its_baseline_from_an_old_node(old, home, tmp_path, launch):
    (program := tmp_path / "busy_node.py").write_text(BUSY_NODE)
    said, launcher = [], launch(home.root.parent, old).wait()
    environment = {**old.environment, LAUNCHER_VARIABLE: str(launcher.client.socket_path)}
    with subprocess.Popen([old.interpreter, program, "start", "--home", home.root], env=environment):
        try:
            eventually("the node answers", home.address_file.exists)
            results = connect(home.root, report=said.append).training(0).wait(DEADLINE_S)
            assert "personalised" in said[-1]
            assert results.accuracy().records[0]["local_only"] > 0.3
        finally:
            processes.kill(home)
    assert "unfinished" not in "".join(said)
