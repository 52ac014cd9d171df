"""On a disk without Unix permissions a testnet works with a warning, and a new member's home is refused."""

import os
import shutil
import stat

import pytest

from bflnode.node.config.home import Home, HomeError, make_home, read_seed
from bflnode.node.config.settings import load_configuration
from bflnode.node.diagnosis.machine import private_data_check
from bflnode.node.keys import keystore
from bflnode.node.support import private_files
from bflnode.node.testnets import folder
from bflnode.node.testnets.homes import add_node, make_testnet
from tests.node.command_line import run
from tests.node.nodes import by_command, running

OPTIONS = folder.TestnetOptions(validators=1, rounds=1, samples=200)
CAUSE = "has no Unix permissions"

FOR_A_GROUP = [(0o770, 0o770), (0o660, 0o770), (0o750, 0o750), (0o640, 0o750)]
"""The modes of a mount's files and folders."""


@pytest.fixture
def mount(short_path, monkeypatch):
    """Returns a folder in which files and folders have the given modes from then on, whatever chmod says."""
    (root := short_path / "disk").mkdir()
    real = os.stat

    def with_modes(file_mode, folder_mode):
        def fixed(path, **options):
            status = real(path, **options)
            if not os.path.abspath(str(path)).startswith(str(root)):  # noqa: PTH100 - `resolve` would call this again
                return status
            mode = stat.S_IFMT(status.st_mode) | (folder_mode if stat.S_ISDIR(status.st_mode) else file_mode)
            fields = {name: getattr(status, name) for name in dir(status) if name.endswith("_ns")}
            return os.stat_result((mode, *status[1:]), fields)

        monkeypatch.setattr(os, "stat", fixed)
        monkeypatch.setattr(private_files, "_warned_disks", set())
        return root

    return with_modes


def warnings_in(caplog):
    return sum(CAUSE in line for line in caplog.messages)


def doctors_verdict(home):
    check = private_data_check(home, load_configuration(home))
    return check.verdict, CAUSE in check.text


@pytest.mark.slow
def test_only_a_testnets_own_keys_may_be_open_to_all_and_only_on_such_a_disk(mount, caplog):
    disk = mount(0o777, 0o777)
    net, _ = add_node(make_testnet(disk / "net", OPTIONS))

    assert all(home.load_account_key() for home in net.homes)
    assert warnings_in(caplog) == 1
    assert "only the owner can" not in caplog.text
    for place in (disk / "member", net.directory / "member"):
        shutil.copytree(net.homes[0].root, place)
        with pytest.raises(HomeError, match=r"its disk has no Unix permissions .* move the home"):
            Home(place).load_account_key()
    key = shutil.copytree(net.directory, disk.with_name("copy")) / "node0" / "config" / "account.key"
    key.chmod(0o644)
    with pytest.raises(HomeError, match="chmod 600"):
        read_seed(key)


@pytest.mark.slow
def test_a_testnet_on_a_disk_that_is_open_to_a_group_gets_one_warning(mount, caplog):
    make_testnet(mount(0o770, 0o770) / "net", OPTIONS)

    assert warnings_in(caplog) == 1


@pytest.mark.parametrize("modes", [*FOR_A_GROUP, (0o777, 0o777), (0o755, 0o755), (0o644, 0o755), (0o600, 0o770)])
def test_a_members_home_is_refused_before_anything_is_written(mount, modes):
    disk = mount(*modes)
    with pytest.raises(HomeError, match=CAUSE):
        make_home(disk / "new" / "home")

    assert list(disk.iterdir()) == []


@pytest.mark.parametrize("modes", [(0o700, 0o700), (0o600, 0o755)])
def test_a_disk_that_is_mounted_for_its_owner_alone_is_accepted(mount, modes, caplog):
    assert make_home(mount(*modes) / "home").load_account_key()
    assert warnings_in(caplog) == 0


def test_a_home_whose_data_folder_links_to_such_a_disk_is_refused(mount, tmp_path):
    (tmp_path / "data").symlink_to(mount(0o770, 0o770))
    with pytest.raises(HomeError, match=CAUSE):
        make_home(tmp_path)


@pytest.mark.parametrize(
    "command",
    [
        "found --name north --home disk/home",
        "init --genesis north/config/genesis.json --account-key north/config/account.key --home disk/home",
        "init --network network.toml --name north --home disk/home",
        "signer init --from north --home disk/home",
        "testnet up disk/lab --address 127.0.0.1",
    ],
)
def test_each_command_that_makes_a_members_home_refuses(mount, monkeypatch, command):
    disk = mount(0o770, 0o770)
    monkeypatch.chdir(disk.parent)
    disk.with_name("network.toml").touch()
    assert run("found", "--name", "north", "--home", "north").exit_code == 0

    result = run(*command.split())

    assert (result.exit_code, CAUSE in " ".join(result.output.split()), list(disk.iterdir())) == (1, True, [])


def test_a_founder_whose_keys_are_on_such_a_disk_cannot_join(mount, short_path):
    home = make_home(short_path / "disk" / "home")
    home.network_file.touch()
    assert run("found", "--name", "north", "--home", str(short_path / "north")).exit_code == 0
    mount(0o770, 0o770)

    result = run("join", str(Home(short_path / "north").genesis_file), "--yes", "--home", str(home.root))

    assert (result.exit_code, CAUSE in " ".join(result.output.split())) == (1, True)


@pytest.mark.parametrize("modes", FOR_A_GROUP)
def test_the_keys_of_an_existing_home_open_with_a_warning_and_the_doctor_warns(mount, short_path, caplog, modes):
    home = make_home(short_path / "disk" / "home")
    assert doctors_verdict(home) == ("ok", False)
    mount(*modes)

    assert home.load_account_key()
    assert home.load_peer_seed()
    assert warnings_in(caplog) == 1
    assert doctors_verdict(home) == ("warning", True)


def test_a_passphrase_on_such_a_disk_opens_with_a_warning_and_the_doctor_warns(mount, tmp_path, monkeypatch, caplog):
    (file := mount(0o770, 0o770) / "passphrase").write_text("four words or more")
    monkeypatch.setenv(keystore.PASSPHRASE_FILE_VARIABLE, str(file))

    assert keystore._passphrase_file() == b"four words or more"
    assert warnings_in(caplog) == 1
    assert doctors_verdict(make_home(tmp_path)) == ("warning", True)


@pytest.mark.slow
async def test_an_existing_home_starts_and_warns_in_its_log_and_of_an_invitations_file(mount, short_path, caplog):
    home = Home(short_path / "disk" / "home")
    ports = ("--port", str(folder.free_ports(0, 1)[0]), "--rpc-port", "0")
    assert run("found", "--name", "north", "--home", str(home.root), *ports).exit_code == 0
    disk = mount(0o770, 0o770)
    home.load_account_key()
    caplog.clear()

    async with running([home]) as (node,):
        assert warnings_in(caplog) == 1
        invited = await by_command(node, "invite", "south", "-o", str(disk / "south"))

    assert f"other users may be able to read {disk / 'south'}" in " ".join(invited.stderr.split())
