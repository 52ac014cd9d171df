"""A founder's first step: what it is refused for."""

from pathlib import Path

import pytest

from bflnode.fl.models.architectures import architecture
from bflnode.node.config.home import HomeError
from bflnode.node.membership.founding.genesis import found
from bflnode.node.membership.founding.member import read_members
from bflnode.node.membership.founding.network_file import read_agreement
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import complaint, run
from tests.node.membership.founding.founders import NETWORK, NOW_MS, introduced


def test_classes_with_names_need_a_network_that_names_them(tmp_path: Path) -> None:
    unnamed = NETWORK.replace('classes = ["healthy", "ill"]\n', "")
    with pytest.raises(
        HomeError, match="names no classes, and yours are healthy, ill: founders must use the same class order"
    ):
        introduced(tmp_path, "north", 1, unnamed)
    assert not (tmp_path / "north").exists()


def test_founders_start_from_one_model_wherever_each_has_it(tmp_path: Path) -> None:
    """And a founder's home has what the genesis needs, also once the file is gone."""
    start = architecture("mlp/1x2x2/2").initial_weights(7)
    members = []
    for port, (name, file) in enumerate((("north", "start"), ("south", "models/best"), ("east", "start"))):
        path = tmp_path / name / file
        path.parent.mkdir(parents=True)
        path.write_bytes(start if name != "east" else architecture("mlp/1x2x2/2").initial_weights(8))
        done = introduced(tmp_path / name, name, 24_001 + port, f'{NETWORK}initial = "{file}"\n')
        members += read_members(done.file)
        path.unlink()
    agreed = read_agreement(tmp_path / "north" / "north" / "config" / "network.toml")

    with pytest.raises(HomeError, match="east agreed to another network file or initial model than this one"):
        found(agreed, members)
    (tmp_path / "east" / "start").write_bytes(start)
    members[-1:] = read_members(introduced(tmp_path / "east", "east", 24_003, f'{NETWORK}initial = "start"\n').file)
    founded = found(agreed, members)
    assert founded.initial_model == start
    assert BlobStore(done.home.blobs).get(founded.genesis.tasks[0].specification.initial_model) == start


def test_a_founder_without_the_initial_model_is_told_where_it_belongs(tmp_path: Path) -> None:
    with pytest.raises(HomeError, match=r"cannot read the initial model .*/start: No such file .*: put the file there"):
        introduced(tmp_path, "north", 1, f'{NETWORK}initial = "start"\n')
    assert not (tmp_path / "north").exists()


def test_a_founder_who_says_the_same_again_has_the_same_member_file(tmp_path: Path) -> None:
    first = introduced(tmp_path, "north", 24_001).file.read_bytes()
    assert introduced(tmp_path, "north", 24_001, time_ms=NOW_MS + 1).file.read_bytes() == first
    assert introduced(tmp_path, "north", 24_002, time_ms=NOW_MS + 1).file.read_bytes() != first


@pytest.mark.parametrize("address", ["127.0.0.1:27101", "localhost:27101", "[::1]:27101", "http://localhost"])
def test_an_address_with_a_port_or_scheme_is_refused(tmp_path: Path, address: str) -> None:
    assert "the port with --port" in complaint(run("init", "--home", tmp_path / "home", "--address", address), 2)
