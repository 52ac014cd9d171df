"""Only its owner can open a home, and only its owner runs commands there."""

import os
import stat
from pathlib import Path

import pytest

import bflnode
from bflnode.client import connect
from bflnode.node.config.home import HomeError, make_home
from bflnode.node.keys.home_access import close_top_folder, other_owner
from tests.node.command_line import complaint, run
from tests.node.nodes import small_network

OTHER = 54_321
ADVICE = f"`sudo -u '#{OTHER}'`"

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def folder_with(path: Path, permissions: int) -> Path:
    path.mkdir(exist_ok=True)
    path.chmod(permissions)
    return path


def contents(folder: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in (folder, *folder.rglob("*"))}


@pytest.mark.parametrize(("before", "after"), [(0o755, 0o700), (0o750, 0o750), (0o1777, 0o1777)])
def test_a_prepared_folder_is_closed_unless_it_is_for_a_group_or_for_all(tmp_path, before, after):
    home = make_home(folder_with(tmp_path / "home", before))
    assert (mode(home.root), mode(home.configuration_file.parent)) == (after, 0o700)


def test_the_users_own_home_directory_keeps_its_mode(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(folder_with(tmp_path, 0o755)))
    home = make_home(tmp_path)
    assert (mode(home.root), mode(home.configuration_file.parent)) == (0o755, 0o700)


def test_a_backup_group_can_still_reach_the_data(tmp_path):
    folder_with(tmp_path / "data", 0o750)
    close_top_folder(folder_with(tmp_path, 0o755))
    assert mode(tmp_path) == 0o750


@as_root
@pytest.mark.slow
def test_commands_and_programs_refuse_another_users_home_before_they_write(short_path):
    testnet = small_network(short_path)
    [home] = testnet.homes
    for path in contents(testnet.directory):
        os.chown(path, OTHER, OTHER)
    before = contents(testnet.directory)

    for line in ("status", "start", "data policy shard --privacy required", "recipe check .", "join genesis.json"):
        assert ADVICE in complaint(run(*line.split(), "--home", home.root), 1)
    assert ADVICE in complaint(run("testnet", "up", testnet.directory), 1)
    for program in (connect, bflnode.load_model):
        with pytest.raises((HomeError, ValueError), match=ADVICE):
            program(home.root)
    assert contents(testnet.directory) == before


@as_root
@pytest.mark.parametrize("below", ["", "home", "nodes/home"])
def test_no_home_is_made_in_a_folder_that_was_prepared_for_another_user(tmp_path, below):
    os.chown(tmp_path, OTHER, OTHER)
    with pytest.raises(HomeError, match=ADVICE):
        make_home(tmp_path / below)
    assert list(tmp_path.iterdir()) == []


@as_root
@pytest.mark.parametrize(("owner", "permissions"), [(0, 0o2770), (0, 0o2777), (1000, 0o770)])
def test_a_containers_volume_is_usable(tmp_path, monkeypatch, owner, permissions):
    os.chown(folder_with(tmp_path, permissions), owner, os.getegid())
    monkeypatch.setattr(os, "geteuid", lambda: OTHER)
    assert other_owner(tmp_path) is None
    os.chown(folder_with(tmp_path / "config", 0o755), 0, 0)  # mounted settings
    os.chown(folder_with(tmp_path / "data", 0o2770), OTHER, os.getegid())
    assert other_owner(tmp_path) is None
    monkeypatch.undo()
    assert other_owner(tmp_path) == OTHER
