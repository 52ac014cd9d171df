"""A newcomer's path, with real processes: `testnet up`, `start --join testnet`, and inspection."""

import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
import numpy as np
import pytest

from bflnode.node.cli.admin import start_join
from bflnode.node.cli.admin.new_home import JoinRequest
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.testnets import demo, homes
from bflnode.storage.home_lock import running_pid
from bflnode.storage.known_process import KnownProcess
from tests.fork_server import forking
from tests.node.command_line import complaint, read, run
from tests.ready_python import starting_at_once
from tests.screens import assert_fits, on_terminal, one_screen
from tests.waiting import eventually

JOIN = ("start", "--join", "testnet", "--home")
SUMMARIES = ("status", "task show", "task show 0", "model", "journal", "block latest", "round latest --task digits")
PAID = re.compile(r"^digits round (\d+): accuracy [\d.]+ %, cluster \d, aggregator node\d, paid ([\d.]+) tokens$", re.M)


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path_factory, monkeypatch):
    monkeypatch.chdir(tmp_path_factory.mktemp("new"))
    monkeypatch.setenv("HOME", str(Path.cwd()))
    monkeypatch.delenv("BFLNODE_HOME", raising=False)


@pytest.fixture
def _forking() -> Iterator[None]:
    with starting_at_once(), forking():
        yield
        run("testnet", "down")


def join_until_paid(home: str) -> tuple[int, float]:
    """Run a guest in the foreground, and press Ctrl-C after its first pay; returns the printed round and pay."""
    log = Path(f"{home}.log")
    with log.open("w") as output:
        command = [sys.executable, "-P", "-m", "bflnode.node.cli", *JOIN, Path(home).absolute()]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        eventually("the guest is paid", lambda: PAID.search(log.read_text()) or process.poll() is not None)
    finally:
        process.send_signal(signal.SIGINT)
    assert process.wait() == 0, log.read_text()
    assert " INFO " not in log.read_text()
    assert len(log.read_text().partition("digits round")[0].splitlines()) <= 5
    number, pay = PAID.findall(log.read_text())[0]
    return int(number), float(pay)


@contextmanager
def running_guest(*options: str) -> Iterator[Path]:
    """Yield a guest's output file. `--background` would wait in vain, since a forked node has another process id."""
    log = Path("guest.log").absolute()
    command = [sys.executable, "-P", "-m", "bflnode.node.cli", "start", "--join", "testnet", *options]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            eventually("the guest is up", lambda: " is up " in log.read_text() or process.poll() is not None)
            assert process.poll() is None, log.read_text()
            yield log
        finally:
            process.send_signal(signal.SIGINT)


def check_screens() -> None:
    """Each summary fits an 80 by 24 terminal, at a validator and at the guest, and `--full` shows more."""
    one_screen("testnet", "status")
    assert "http://127.0.0.1:" in run("testnet", "status", "--full").stdout
    for home in (("--home", "testnet"), ()):
        for command in SUMMARIES:
            assert_fits(on_terminal(*command.split(), *home).replace(str(Path.cwd()), ""))
        status = run("status", *home).stdout
        assert re.search(r"block store +LevelDB in the home's data/chain, [\d.]+ [KM]iB\n", status)
        assert re.search(r"\npeers +\d: .*node\d.*\n(.*\n)*device +\w+ \(", status)
        assert ("NO GUARANTEE" in status, "state root" in status) == (True, False)
        assert "/p2p/" in run("status", "--full", *home).stdout


def test_start_without_a_home_prints_the_two_commands():
    result = run("start", "--home", "mine")
    assert result.exit_code == 1
    assert "  bflnode testnet up\n  bflnode start --join testnet\n" in result.stdout
    assert "`bflnode testnet up`" in complaint(run(*JOIN, "mine"), 1)
    assert "give --join" in complaint(run("start", "--home", "mine", "--data", "digits"), 2)


@pytest.mark.slow
@pytest.mark.usefixtures("_forking")
def test_guests_join_are_paid_and_return(monkeypatch, capsys):
    monkeypatch.setattr(homes, "LIVE_BLOCK_INTERVAL_MS", 200)
    made = run("testnet", "up").stdout.splitlines()
    assert (len(made), made[1]) == (5, "two groups:  node0 and node2 have upright digits")
    Path("table.csv").write_text("a,b\n1,2\n")
    assert "Leave out --data" in complaint(run(*JOIN, "mine", "--data", "table.csv"), 1)
    assert not Path("mine").exists()

    number, pay = join_until_paid("mine")
    assert "30 upright digits of its own, the same kind as node0 and node2" in Path("mine.log").read_text()
    join_until_paid("mine")

    monkeypatch.setattr(start_join, "MAX_REPLAYED_BLOCKS", 1)
    with click.Context(click.Command("start")):
        start_join.join_network(Home(Path("second")), JoinRequest(target="testnet"))
    printed = capsys.readouterr()
    assert "starts from a snapshot" in printed.err
    assert "30 rotated digits of its own, the same kind as node1 and node3" in printed.out
    with running_guest("--home", str(Path("second").absolute())) as log:
        eventually("the second guest is paid", lambda: PAID.search(log.read_text()))
        assert "--home NEW-FOLDER" in complaint(run(*JOIN, "second"), 1)
        assert {"node0", "guest1", "guest2"} < known_names(Home(Path("mine"))).keys()
        assert [path.name for path in Path("testnet/spare").iterdir()] == ["shard2.npz"]
        assert read("status", "--home", "testnet")["name"] == "node0"
        assert "testnet down" in complaint(run("stop", "--home", "testnet"), 1)
        assert "guest2 still runs" in run("testnet", "down").stdout

    assert "is not running" in complaint(run(*JOIN, "mine"), 1)
    rounds = [one for one in read("testnet", "report")["rounds"] if one["number"] == number]
    paid = [one["net"] / 1e6 for line in rounds for one in line["payments"] if one["node"] == "guest1"]
    assert pytest.approx(pay, abs=0.006) in paid


@pytest.mark.slow
@pytest.mark.usefixtures("_forking")
def test_the_default_guest_follows_successive_tasks_and_ends_with_its_testnet(monkeypatch):
    monkeypatch.setattr(homes, "LIVE_BLOCK_INTERVAL_MS", 200)
    monkeypatch.setattr(demo, "LIVE_ROUNDS", 2)
    folder = Path("testnet").absolute()
    assert run("testnet", "up").exit_code == 0
    with running_guest():
        first_account = read("status")["account"]

    with monkeypatch.context() as elsewhere:
        elsewhere.chdir(folder / "spare")
        assert f"`bflnode testnet down {folder}`" in complaint(run("testnet", "down"), 1)
        assert f"`bflnode start --join {folder}" in complaint(run(*JOIN, "other"), 1)
    assert run("testnet", "down").exit_code == 0
    shutil.rmtree(folder)

    assert run("testnet", "up").exit_code == 0
    with running_guest() as log:
        assert read("status")["account"] != first_account
        eventually("the guest has finished a task", lambda: re.search(r"\([1-4] earned", log.read_text()))
        assert "\nnext: in another terminal, try `bflnode status`" in log.read_text()
        check_screens()
        assert [run("testnet", "down").exit_code, run("testnet", "up").exit_code] == [0, 0]
        eventually("tasks go on after the restart", lambda: "(4 earned" in log.read_text())
        for _ in range(5):  # half of the time, the newest task has settled no round
            read("round", "latest", "--task", "digits")
            read("reward", "explain")
            read("task", "result", "digits", "--force")

    founded = run("found", "--name", "north", "--address", "127.0.0.1")
    assert "previous testnet's guest now need `--home" in " ".join(founded.stderr.split())
    assert read("status")["name"] == "north"
    assert read("status", "--home", "testnet/default-guest")["name"] == "guest1"


@pytest.mark.slow
@pytest.mark.usefixtures("_forking")
def test_a_guest_joins_a_later_task_of_a_live_testnet_with_shapley_pay(monkeypatch):
    monkeypatch.setattr(demo, "LIVE_SHAPLEY_ROUNDS", 1)
    assert run("testnet", "up", "-v", 3, "--pay", "shapley", "--election", "race").exit_code == 0
    with running_guest() as log:
        eventually("a published task pays the guest", lambda: re.search(r"digits-\d+.* paid ", log.read_text()))
    assert "created with --pay shapley" in complaint(run("testnet", "up", "--pay", "bfln"), 1)
    assert run("testnet", "down").exit_code == 0
    assert running_pid(Path("testnet/run/publisher")) is None


def test_a_users_own_link_to_an_absent_home_is_kept():
    Path(".bflnode").symlink_to("unmounted/home")
    assert run("status").exit_code == 1
    assert Path(".bflnode").is_symlink()


@pytest.mark.slow
@pytest.mark.usefixtures("_forking")
def test_status_fits_one_screen_after_a_private_task():
    Path("sites").mkdir()
    for site in range(3):
        rows = np.random.default_rng(site).normal(size=(300, 3))
        rows[:, 2] = rows[:, 0] > rows[:, 2]
        np.savetxt(f"sites/site{site}.csv", rows, "%.3g", ",", header="a,b,event", comments="")
    options = ("--sites", "sites", "--outcome", "event", "--rounds", "3")
    assert run("testnet", "init", "-o", "testnet", *options).exit_code == 0
    assert run("testnet", "up", "testnet").exit_code == 0
    home = ("--home", "testnet/site0")
    eventually("the site has its scores", lambda: any(Path("testnet/site0/data/own").glob("*.scores")))

    text = " ".join(one_screen("status", *home).split())
    assert all(part in text for part in ("verdict", "epsilon 2 spent at delta 1e-05", "Gaussian mechanism"))
    assert "once the task has ended" not in text
    assert "Membership inference" in run("status", "--full", *home).stdout


@pytest.mark.slow
@pytest.mark.usefixtures("_forking")
def test_status_and_health_explain_a_testnet_without_a_quorum():
    assert run("testnet", "init", "-o", "testnet", "-v", "3").exit_code == 0
    for name in ("node0", "node1"):
        assert run("testnet", "up", "testnet", name).exit_code == 0
    eventually("the nodes are connected", lambda: read("status", "--home", "testnet")["peers"] == 1)
    assert run("health", "--home", "testnet").exit_code == 5
    assert re.search("CHAIN HALTED .* node2 ", run("status", "--home", "testnet").stdout)
    assert "more than two thirds are needed" in run("testnet", "status").stderr

    read("init", "--home", "mine", "--genesis", "testnet/genesis.json")
    assert len(load_configuration(Home(Path("mine"))).p2p.persistent_peers) == 3


def test_init_and_a_failed_command_leave_the_default_home_to_its_guest():
    guest = Home(Path("testnet/default-guest").absolute())
    assert run("found", "--name", "guest", "--yes", "--home", guest.root).exit_code == 0
    Path("testnet/testnet.json").touch()
    Path(".bflnode").symlink_to(guest.root)
    assert "already holds" in complaint(
        run("init", "--genesis", guest.genesis_file, "--network-key", guest.network_key_file), 1
    )
    assert run("found", "--name", "north", "--data", "absent.csv").exit_code
    assert run("start", "--join", "absent").exit_code
    assert Path(".bflnode").readlink() == guest.root
    assert Home(Path(".bflnode")).is_in_testnet()


@pytest.mark.slow
def test_deleting_a_running_testnet_ends_its_launcher_and_nodes():
    assert run("testnet", "init", "-o", "testnet", "-v", "1", "--rounds", 1000).exit_code == 0
    assert run("testnet", "up").exit_code == 0
    node = read("status", "--home", "testnet")["pid"]
    parent = int(re.search(r"PPid:\s+(\d+)", Path(f"/proc/{node}/status").read_text())[1])
    with KnownProcess(parent) as launcher:
        try:
            with starting_at_once(), running_guest(), KnownProcess(read("status")["pid"]) as guest:
                while Path("testnet").exists():  # the nodes keep writing
                    shutil.rmtree("testnet", ignore_errors=True)
                assert (launcher.wait(60), guest.wait(60)) == (True, True)
        finally:
            launcher.signal(signal.SIGTERM)
    assert not Path(f"/proc/{node}").exists()
    assert not list(Path().rglob("peers.json"))
