"""The settings files of released homes: safe by default, with explicit choices and testnets kept."""

import shutil
import stat
import tarfile
import tomllib

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.testnets.home_upgrade import upgrade_home
from bflnode.storage.home_lock import HomeLock
from tests.compat.archives import FROZEN, unpack
from tests.node.command_line import read

HOMES = {
    # automatic, sandbox, public queries
    "1/demo/node0": (True, False, True),
    "9/repeating/node1": (True, False, True),
    "12/defaults/node1": (True, False, False),
    "12/screened/north": (True, False, False),
    "12/pending/north": (False, False, False),
    "10/notebook/net/node0": (False, False, False),
    "11/reachable/lab/node0": (True, True, False),
    "11/reachable/alice": (False, True, False),
    "9/invited/south": (False, True, False),
    "9/founders/north": (False, True, False),
    "3/founders/south": (False, True, False),
}


def stored_home(name, folder):
    """A frozen home without its chain and datasets."""
    number, kind, path = name.split("/", 2)
    with tarfile.open(FROZEN / number / f"{kind}.tar.xz") as files:
        wanted = ("config.toml", "testnet.json", "genesis.json", "test.npz")
        files.extractall(folder, [one for one in files if one.name.endswith(wanted)])
    return Home(folder / path)


def values(home):
    settings = load_configuration(home)
    return settings.tasks.automatic, settings.training.sandbox, settings.rpc.public_queries


@pytest.mark.parametrize("name", HOMES)
def test_a_home_has_the_same_settings_before_and_after_its_first_start(tmp_path, name):
    home = stored_home(name, tmp_path)
    file = home.configuration_file
    file.write_text(text := f"# a comment\n{file.read_text()}")
    file.chmod(0o640)
    assert (values(home), file.read_text()) == (HOMES[name], text)

    upgrade_home(home)

    assert file.read_text().startswith("# a comment\n")
    assert ("local_metrics" in file.read_text(), stat.S_IMODE(file.stat().st_mode)) == (False, 0o640)
    assert values(Home(home.root.rename(tmp_path / "moved"))) == HOMES[name]


@pytest.mark.parametrize("name", ["12/defaults/node1", "12/screened/north"])
def test_a_testnets_home_in_a_container_keeps_working_unless_it_has_left_the_machine(tmp_path, name):
    home = Home(shutil.copytree(stored_home(name, tmp_path / "testnet").root, tmp_path / "mounted"))
    assert values(home) == (True, False, False)
    change_settings(home, {"p2p": {"host": "192.0.2.7"}})
    assert values(home) == (False, True, False)


def test_a_local_guest_keeps_working_once_its_testnet_has_started(tmp_path):
    host = stored_home("12/defaults/node0", tmp_path / "testnet")
    guest = Home(shutil.copytree(host.root, tmp_path / "guest"))
    guest.configuration_file.write_text('name = "guest1"\n')
    (tmp_path / "testnet" / "guests").mkdir()
    (tmp_path / "testnet" / "guests" / "guest1").write_text(str(guest.root))

    upgrade_home(host)

    expected = {"name": "guest1", "tasks": {"automatic": True}, "training": {"sandbox": False}}
    assert tomllib.loads(guest.configuration_file.read_text()) == expected


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"tasks": {"automatic": True}}, (True, True, False)),
        ({"training": {"sandbox": False}}, (False, False, False)),
        ({"tasks": {"requesters": [account_text(bytes(32))]}}, (True, True, False)),
    ],
)
def test_an_owners_choice_stays(tmp_path, changes, expected):
    home = stored_home("9/founders/north", tmp_path)
    change_settings(home, changes)
    upgrade_home(home)
    assert values(home) == expected


def test_neither_a_command_nor_a_second_start_changes_the_file_of_a_running_node(tmp_path):
    home = Home(unpack("9/invited", tmp_path) / "south")
    text = home.configuration_file.read_text()
    read("config", "show", "--home", home.root)
    with HomeLock(home.root, is_node=True):
        upgrade_home(home)
    assert ('local_metrics = "owner"' in text, home.configuration_file.read_text()) == (True, text)


def test_a_file_that_is_managed_elsewhere_stays_and_opens(tmp_path, caplog):
    home = stored_home("9/invited/south", tmp_path)
    home.configuration_file.symlink_to(home.configuration_file.rename(tmp_path / "managed.toml"))
    upgrade_home(home)
    assert (home.configuration_file.is_symlink(), values(home)) == (True, (False, True, False))
    assert "rpc.local_metrics has no effect" in caplog.text


def test_the_variable_of_local_metrics_is_accepted_only_if_it_asks_for_what_holds(tmp_path, monkeypatch):
    monkeypatch.setenv("BFLNODE_RPC__LOCAL_METRICS", "owner")
    load_configuration(Home(tmp_path))
    monkeypatch.setenv("BFLNODE_RPC__LOCAL_METRICS", "policy")
    with pytest.raises(HomeError, match="local metrics always need the token"):
        load_configuration(Home(tmp_path))
