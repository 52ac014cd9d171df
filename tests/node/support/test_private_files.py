"""Who may read what a home, a testnet and an experiment hold; in a folder that every user of this machine can open."""

import logging
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from bflnode.node.config.home import Home, make_home
from bflnode.node.config.settings import load_configuration
from bflnode.node.daemon import Started, _write_address_file
from bflnode.node.diagnosis.machine import private_data_check
from bflnode.node.experiments.store import RunFolder
from bflnode.node.support.private_files import close_to_others, is_open_to_all, make_private_folder
from bflnode.node.testnets import processes
from tests.node.nodes import opened, small_network
from tests.ready_python import starting_at_once


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.fixture
def shown(short_path: Path) -> Iterator[Path]:
    """A folder that every user can open, where the umask lets everybody read and write."""
    short_path.chmod(0o755)
    if not is_open_to_all(short_path):
        pytest.skip(f"no other user can open {short_path.parent}")
    umask = os.umask(0)
    yield short_path
    os.umask(umask)


def files_open_to_all(folder: Path) -> set[str]:
    return {path.name for path in folder.rglob("*") if path.is_file() and is_open_to_all(path)}


def test_other_users_read_nothing_of_a_new_testnet(shown: Path) -> None:
    testnet = small_network(shown, validators=1, clusters=1, min_clients=1)

    assert files_open_to_all(testnet.directory) == set()
    assert [path for path in (*testnet.private, *testnet.homes[0].private) if is_open_to_all(path)] == []


async def test_a_home_and_a_testnet_of_an_earlier_version_are_closed_when_they_start(
    shown: Path, caplog: pytest.LogCaptureFixture
) -> None:
    testnet = small_network(shown, validators=1, clusters=1, min_clients=1)
    (home,) = testnet.homes
    data = home.shard.parent
    for folder in (testnet.directory, home.root, testnet.directory / "spare", data):
        folder.chmod(0o755)  # as the umask left them
    assert {"shard0.npz", "shard.npz"} <= files_open_to_all(testnet.directory)
    with caplog.at_level(logging.WARNING):
        async with opened([home]):
            assert mode(data) == 0o700
        with starting_at_once():
            processes.up(testnet, ())
        processes.down(testnet)

    assert files_open_to_all(testnet.directory) == set()
    assert [record.getMessage() for record in caplog.records if "every user" in record.getMessage()] == [
        f"every user of this machine could open {folder}: now only the owner can"
        for folder in (data, f"{testnet.directory}, {testnet.directory / 'spare'}")
    ]
    assert mode(home.root) == 0o700


def test_a_group_that_may_read_on_purpose_still_may(tmp_path: Path) -> None:
    home = make_home(tmp_path)
    data = home.shard.parent
    data.chmod(0o750)

    close_to_others(home.private)

    assert mode(data) == 0o750


def test_a_private_folder_is_made_so_whatever_the_umask_and_closed_where_it_was_open(shown: Path) -> None:
    (shown / "old").mkdir()
    for name in ("old", "new"):
        make_private_folder(shown / name)
        assert mode(shown / name) == 0o700


def test_a_home_restored_from_its_settings_alone_is_closed_from_the_first_start(shown: Path) -> None:
    started = Started(name="", node_id="", account="", chain_id="", addresses=(), rpc="", height=0, peers=0)
    _write_address_file(Home(shown), started)
    assert mode(shown / "run") == 0o700


def test_a_run_of_an_experiment_keeps_models_to_its_owner_and_shows_its_tables(shown: Path) -> None:
    RunFolder(shown / "run").prepare(None)

    assert {path.name for path in (shown / "run").iterdir() if not is_open_to_all(path)} == {"models", "kept"}


def test_a_file_is_open_to_all_only_through_folders_that_are(shown: Path) -> None:
    (shown / "folder").mkdir()
    file = shown / "folder" / "data.npz"
    file.touch()
    (shown / "link").symlink_to(file)
    assert is_open_to_all(file)
    assert is_open_to_all(shown / "link")
    (shown / "folder").chmod(0o744)  # names, but nothing behind them
    assert not is_open_to_all(file)
    assert not is_open_to_all(shown / "link")
    assert not is_open_to_all(shown / "nowhere")


def test_the_doctor_names_private_files_that_every_user_can_read(shown: Path) -> None:
    home = make_home(shown / "home")
    assert private_data_check(home, load_configuration(home)).verdict == "ok"

    for folder in (home.root, home.shard.parent):
        folder.chmod(0o755)
    patients = shown / "patients.npz"
    patients.touch()
    found = private_data_check(home, load_configuration(home, {"training": {"shard": str(patients)}}))

    assert (found.name, found.verdict) == ("private-files", "warning")
    assert found.text == f"every user of this machine can read {home.shard.parent} {patients}"
    assert found.advice == f"`chmod go= {home.shard.parent} {patients}`"
