"""Processes of a testnet, on a network of one real node: start, status, stop, kill, logs, and what goes wrong."""

import os
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.testnets import homes as testnet_homes
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import free_ports
from bflnode.node.workers import launcher_client, sockets
from bflnode.node.workers.launcher import LauncherError, StartProcess
from bflnode.storage.home_lock import HomeLock, running_pid
from tests.fork_server import fork_launcher
from tests.ready_python import starting_at_once
from tests.waiting import eventually

OPTIONS = testnet_homes.TestnetOptions(validators=1, rounds=2, clusters=1, control=False)


@pytest.fixture(scope="module", autouse=True)
def _starting_at_once() -> Iterator[None]:
    with starting_at_once():
        yield


@pytest.fixture(scope="module")
def launched(tmp_path_factory: pytest.TempPathFactory) -> Iterator[testnet_homes.Testnet]:
    """A testnet with a launcher; its node is stopped between tests."""
    testnet = testnet_homes.make_testnet(tmp_path_factory.mktemp("one") / "net", OPTIONS)
    processes.ensure_launcher(testnet)
    yield testnet
    processes.down(testnet)
    assert not processes.launcher_client(testnet).is_alive()


@pytest.fixture
def testnet(launched: testnet_homes.Testnet) -> Iterator[testnet_homes.Testnet]:
    yield launched
    processes.stop_nodes(launched)


def the_home(testnet: testnet_homes.Testnet) -> Home:
    (home,) = testnet.homes
    return home


def test_a_node_that_is_up_answers_with_its_home_and_process(testnet: testnet_homes.Testnet) -> None:
    (node,) = processes.up(testnet)

    assert node.pid == running_pid(the_home(testnet).root)
    assert node.status is not None
    line = node.to_json()
    assert (line["name"], line["home"], line["pid"]) == ("node0", str(the_home(testnet).root), node.pid)
    assert (line["rpc"], line["running"], line["error"]) == (node.rpc, True, None)
    assert line["chain_id"] == the_home(testnet).load_genesis().chain_id.hex()
    assert processes.is_up(testnet)


def test_starting_what_runs_changes_nothing(testnet: testnet_homes.Testnet) -> None:
    (first,) = processes.up(testnet)

    (second,) = processes.up(testnet, ("node0",))

    assert second.pid == first.pid


def test_a_stopped_node_is_read_from_its_home(testnet: testnet_homes.Testnet) -> None:
    (running,) = processes.up(testnet)

    assert processes.stop_nodes(testnet) == ()
    assert processes.stop_nodes(testnet) == ()

    (stopped,) = processes.statuses(testnet)
    assert running.status is not None
    assert stopped.status is not None
    assert (stopped.pid, stopped.rpc, stopped.error) == (None, None, None)
    assert stopped.status["height"] >= running.status["height"]
    assert not processes.is_up(testnet)


def test_a_killed_node_leaves_nothing_that_is_taken_for_it(testnet: testnet_homes.Testnet) -> None:
    (node,) = processes.up(testnet)
    home = the_home(testnet)

    assert processes.kill(home) == node.pid
    assert processes.kill(home) is None

    assert home.address_file.exists()
    assert processes.status_of(home).pid is None
    (again,) = processes.up(testnet)
    assert again.pid not in (None, node.pid)


def test_stopping_one_of_several_by_an_unknown_name_is_refused(testnet: testnet_homes.Testnet) -> None:
    with pytest.raises(HomeError, match="has no node 'node7': it has node0"):
        processes.down(testnet, ("node7",))
    with pytest.raises(HomeError, match="has no node 'node7'"):
        processes.up(testnet, ("node7",))


@pytest.mark.slow
def test_a_failed_start_leaves_no_process_and_the_advice_on_a_taken_port_works(short_path, monkeypatch):
    monkeypatch.setattr(sockets, "takes_sockets", lambda _: False)  # as on exFAT
    net = testnet_homes.make_testnet(short_path / "net", replace(OPTIONS, validators=2))
    port, key = load_configuration(net.homes[0]).p2p.port, net.homes[1].peer_key_file
    try:
        with socket.create_server(("127.0.0.1", port)):
            with pytest.raises(processes.TestnetError, match=rf"port {port} \(node0\) is in use.*config.toml"):
                processes.up(net)
            free = str(free_ports(0, 1)[0])
            for file in net.directory.glob("*/config/config.toml"):
                file.write_text(file.read_text().replace(str(port), free))

            content = key.read_text()
            key.write_text("damaged")
            with pytest.raises(processes.TestnetError, match="node1 ended while starting: see") as caught:
                processes.up(net)
            assert any("bflnode:" in line for line in caught.value.log)
            assert not processes.is_up(net)
            assert not processes.launcher_client(net).is_alive()

            key.write_text(content)
            processes.up(net)
            assert processes.poll(lambda: processes.status_of(net.homes[0]).status["peers"] or None, 60) == 1
            assert (path := processes.launcher_client(net).socket_path).parent != net.run
    finally:
        processes.down(net)
    assert processes.poll(lambda: not path.exists() or None, 10)


def test_a_node_that_does_not_answer_in_time_is_named(testnet: testnet_homes.Testnet) -> None:
    home = the_home(testnet)
    with HomeLock(home.root), pytest.raises(processes.TestnetError, match="node0 did not respond in time"):
        processes.up(testnet, deadline_s=0.2)


def test_a_child_of_the_launcher_is_waited_for(testnet: testnet_homes.Testnet, tmp_path: Path) -> None:
    log = tmp_path / "log"
    request = StartProcess(
        "report", "bflnode.node.testnets.report:main", (str(testnet.directory), str(tmp_path / "out")), str(log)
    )

    processes.run_child(processes.launcher_client(testnet), request)

    assert (tmp_path / "out").exists() or "ReportError" in log.read_text()


def test_stopping_everything_ends_the_launcher_and_starting_needs_a_new_one(tmp_path: Path) -> None:
    testnet = testnet_homes.make_testnet(tmp_path / "net", replace(OPTIONS, seed=2))
    client = processes.ensure_launcher(testnet)
    assert processes.ensure_launcher(testnet) == client

    processes.down(testnet)
    processes.down(testnet)

    assert not client.is_alive()
    with pytest.raises(LauncherError, match="no launcher answers"):
        client.start_node(testnet.homes[0].root, (), testnet.homes[0].log_file)


def test_a_launcher_with_other_code_starts_no_node(testnet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    processes.up(testnet)
    idle = replace(testnet, directory=tmp_path, nodes=())
    old = fork_launcher(idle.run)
    monkeypatch.setattr(launcher_client, "code_stamp", lambda: "updated")

    with pytest.raises(processes.TestnetError, match=f"another version .* `bflnode testnet down {testnet.directory}`"):
        processes.ensure_launcher(testnet)
    assert processes.is_up(testnet)

    try:
        assert processes.ensure_launcher(idle).is_alive()
        with pytest.raises(ProcessLookupError):
            eventually("the old launcher has ended", lambda: os.kill(old.process_id, 0))
    finally:
        processes.stop_launcher(idle)


def test_polling_ends_with_what_is_found_or_at_the_deadline() -> None:
    answers = iter((None, None, "found"))

    assert processes.poll(lambda: next(answers), 60) == "found"
    assert processes.poll(lambda: None, 0) is None


def test_a_process_that_ignores_sigterm_is_killed() -> None:
    read, write = os.pipe()
    pid = os.posix_spawn(
        "/bin/sh",
        ["sh", "-c", "trap '' TERM; echo ready; while :; do sleep 1; done"],
        os.environ,
        file_actions=[(os.POSIX_SPAWN_DUP2, write, 1)],
    )
    assert os.read(read, 6) == b"ready\n"

    with processes.KnownProcess(pid) as process:
        assert processes._end({"stubborn": process}, 0.1) == ("stubborn",)

    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -9
    os.close(read)
    os.close(write)
