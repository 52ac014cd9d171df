"""Commands refuse a running node before 0.13.0, except those that its restart needs."""

import json
import subprocess

import pytest

from bflnode.client import QuestionError, connect
from bflnode.node.api.client import RpcClient
from bflnode.node.api.errors import OutdatedNodeError
from bflnode.node.api.version_check import CheckedClient
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import find_running
from tests.compat.released import VERSION_0_12, Released, has
from tests.node.command_line import complaint, read, run
from tests.node.nodes import by_program, running, small_network
from tests.waiting import eventually

URL = "http://127.0.0.1:1"
"""Never connected to."""


def requests_to(version, monkeypatch):
    """The methods that a node of this version is asked, from now on."""
    methods = []

    def answer(_, method, **__):
        methods.append(method)
        return {"version": version}

    monkeypatch.setattr(RpcClient, "call", answer)
    return methods


@pytest.mark.parametrize("version", ["0.13.0.dev0", "0.13.0", "0.100.1", "1.0.0", "a fork"])
def test_a_recent_node_is_asked_for_its_version_once(version, monkeypatch):
    methods, client = requests_to(version, monkeypatch), CheckedClient(URL)

    for method in ("head", "tasks", "status"):
        client.call(method)

    assert methods == ["status", "head", "tasks", "status"]


def test_a_first_request_for_the_status_is_not_repeated(monkeypatch):
    methods = requests_to("0.13.0", monkeypatch)

    assert (CheckedClient(URL).status(), methods) == ({"version": "0.13.0"}, ["status"])


@pytest.mark.parametrize("version", ["0.12.0.dev0", "0.9.0", "0.2.0"])
def test_an_old_node_gets_no_transaction(version, monkeypatch):
    methods, client = requests_to(version, monkeypatch), CheckedClient(URL)

    for _ in range(2):
        with pytest.raises(OutdatedNodeError, match=r"needs 0\.13 or later: update it, and restart it"):
            client.broadcast_tx("00")
    assert methods == ["status"]


@pytest.mark.slow
async def test_the_node_of_a_home_is_not_asked_for_its_version(tmp_path, monkeypatch):
    [home] = small_network(tmp_path).homes

    def ask():
        with connect(home.root) as reader:
            reader.head()

    async with running([home]) as [node]:
        methods = requests_to("0.1.0", monkeypatch)
        await by_program(node, ask)

    assert methods == ["head"]


@pytest.mark.release
@pytest.mark.skipif(not has(VERSION_0_12), reason="needs the repository's history")
def test_a_real_old_node_is_refused_but_can_be_checked_and_stopped(tmp_path, short_path):
    old = Released(VERSION_0_12, tmp_path / "release")
    version = "0.12.0"
    metadata = old.folder / f"bflnode-{version}.dist-info" / "METADATA"  # or it reports the installed version
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.1\nName: bflnode\nVersion: {version}\n")
    old.cli("testnet", "init", "-v", "1", "-o", short_path / "net", "--rounds", "1", "--samples", "300")
    home = Home(short_path / "net" / "node0")
    command = [old.interpreter, "-m", "bflnode.node.cli", "start", "--home", home.root]
    with subprocess.Popen(command, env=old.environment, stdout=subprocess.DEVNULL) as node:
        try:
            eventually("the node is ready", lambda: run("health", "--home", home.root).exit_code == 0)
            cause = f"the running node has version {version[:-2]}, but this program needs 0.13 or later: "
            for words in (["status"], ["task", "list"], ["doctor"], ["peers", "unban", "127.0.0.2"]):
                assert f"{cause}restart it with `bflnode testnet down" in complaint(run(*words, "--home", home.root), 1)
            url = json.loads(home.address_file.read_text())["rpc"]
            assert f"{cause}update it" in complaint(run("round", "--rpc", url), 1)
            with connect(home.root) as reader, pytest.raises(QuestionError, match=cause):
                reader.tasks()

            assert run("debug", "dump", "-o", tmp_path / "dump.tar.gz", "--home", home.root).exit_code == 0
            assert run("stop", "--home", home.root).exit_code == 0
        finally:
            node.terminate()
    assert (find_running(home), read("status", "--home", home.root)["running"]) == (None, False)
