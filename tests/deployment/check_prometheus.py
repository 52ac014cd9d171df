"""A real Prometheus of another user scrapes a node with the shipped files, also after the node's restart."""

import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

import httpx
import pytest

from tests.deployment.tools import CONTRIB, FOUND, RPC_URL, attempt, require, run, running, wait_for_url, write_table
from tests.waiting import eventually

URL = "http://127.0.0.1:9090"
NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")


@pytest.fixture
def folder():
    """A folder that other users can enter, unlike pytest's."""
    require("prometheus", "setpriv")
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def scraped_after(moment):
    """The names of the series in a successful scrape after that time."""
    query = {"query": f'{{job="bflnode"}} and on () (up == 1 and timestamp(up) > {moment})'}

    def names():
        answer = httpx.get(f"{URL}/api/v1/query", params=query, trust_env=False, timeout=60).json()
        return {one["metric"]["__name__"] for one in answer["data"]["result"]} or None

    return eventually("Prometheus scrapes the node", names, interval_s=0.5)


@pytest.mark.parametrize("has_token", [False, True])
def test_only_a_copy_of_the_token_adds_the_private_series(folder, no_network, has_token):
    home, etc = folder / "home", Path(shutil.copytree(CONTRIB / "prometheus", folder / "etc"))
    environment = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin", "BFLNODE_HOME": str(home)}
    run("sh", "-ec", FOUND, "sh", write_table(folder), cwd=folder, env=environment)
    text = (etc / "prometheus.yml").read_text().replace("15s", "3s")
    (etc / "prometheus.yml").write_text(text.replace("# authorization", "authorization") if has_token else text)
    os.chown(etc, 65534, 65534)
    options = (f"--config.file={etc}/prometheus.yml", f"--storage.tsdb.path={etc}/data")

    with running([*NOBODY, "prometheus", *options, "--web.listen-address=127.0.0.1:9090"], folder / "log") as server:
        wait_for_url(f"{URL}/-/ready", server)
        for is_first in (True, False):
            with running(["bflnode", "start"], folder / "node.log", env=environment) as node:
                wait_for_url(f"{RPC_URL}/livez", node)
                assert "Permission denied" in attempt(*NOBODY, "cat", home / "run/rpc.token").stderr
                if is_first and has_token:
                    run("install", "-m", "400", "-o", "65534", home / "run/metrics.token", etc / "bflnode.token")
                names = scraped_after(time.time())
            assert ("bflnode_ready" in names, "bflnode_balance_microtokens" in names) == (True, has_token)
