"""On a disk without Unix permissions a testnet works with a warning, and a member's home is refused."""

import os
import shutil

import pytest

from bflnode.node.config.home import Home, HomeError, make_home, read_seed
from bflnode.node.keys import private_files
from bflnode.node.testnets import folder
from bflnode.node.testnets.homes import add_node, make_testnet

OPTIONS = folder.TestnetOptions(validators=1, rounds=1, samples=200)


@pytest.fixture
def disk(short_path, monkeypatch):
    """A folder in which every file has mode 777, whatever chmod says."""
    (root := short_path / "disk").mkdir()
    real = os.stat

    def opened(path, **options):
        status = real(path, **options)
        if not str(path).startswith(str(root)):
            return status
        fields = {name: getattr(status, name) for name in dir(status) if name.endswith("_ns")}
        return os.stat_result((status.st_mode | 0o777, *status[1:]), fields)

    monkeypatch.setattr(os, "stat", opened)
    monkeypatch.setattr(private_files, "_warned_disks", set())
    return root


@pytest.mark.slow
def test_only_a_testnets_own_keys_are_accepted_and_only_on_such_a_disk(disk, caplog):
    net, _ = add_node(make_testnet(disk / "net", OPTIONS))

    assert all(home.load_account_key() for home in net.homes)
    assert sum("has no Unix permissions" in line for line in caplog.messages) == 1
    assert "only the owner can" not in caplog.text
    for place in (disk / "member", net.directory / "member"):
        shutil.copytree(net.homes[0].root, place)
        with pytest.raises(HomeError, match=r"its disk has no Unix permissions .* move the home"):
            Home(place).load_account_key()
    key = shutil.copytree(net.directory, disk.with_name("copy")) / "node0" / "config" / "account.key"
    key.chmod(0o644)
    with pytest.raises(HomeError, match="chmod 600"):
        read_seed(key)


def test_a_members_home_is_refused_before_anything_is_written(disk):
    with pytest.raises(HomeError, match="its disk has no Unix permissions"):
        make_home(disk / "new" / "home")

    assert list(disk.iterdir()) == []
