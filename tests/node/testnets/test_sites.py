"""Testnets of sites: which they are, what they agree on, and that their data stay where they are."""

import shlex
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from bflnode.consensus.chain.terms import Election
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, load_shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.node.config.home import HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.membership.founding.sites import sites_in
from bflnode.node.testnets import homes
from bflnode.node.testnets.folder import load_testnet
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import complaint, run


def write_site(path: Path, classes: tuple[str, ...] = ("healthy", "ill"), rows: int = 4) -> None:
    data = LabelledData(np.full((rows, 1, 2, 2), 0.5, np.float32), np.arange(rows) % len(classes), classes)
    save_shard(path, Shard(data, data))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    clinics = tmp_path / "clinics"
    clinics.mkdir()
    write_site(clinics / "north.npz")
    write_site(clinics / "Zürich 2.npz", ("healthy", "other", "unclear"), rows=6)
    (clinics / "README.md").touch()
    return clinics


def made(folder: Path, **agreed: Any) -> Any:
    return homes.make_testnet(folder.parent / "net", homes.TestnetOptions(sites=str(folder), agreed=agreed))


def test_each_site_has_a_home_with_its_own_data_and_nothing_else_is_made_of_them(folder: Path) -> None:
    testnet = made(folder, rounds=7, training={"epochs": 2})
    task = testnet.homes[0].load_genesis().tasks[0]

    assert testnet.nodes == ("Zurich-2", "north")
    assert load_testnet(testnet.directory) == testnet
    assert (testnet.options.rounds, task.specification.rounds, task.specification.epochs) == (7, 7, 2)
    assert task.specification.architecture == "mlp/1x2x2/4"
    assert task.terms is not None
    assert task.terms.class_names == ("healthy", "ill", "other", "unclear")
    assert [len(load_shard(home.shard).train) for home in testnet.homes] == [6, 4]
    assert all(load_configuration(home).p2p.private_key_file for home in testnet.homes)
    data = {path.relative_to(testnet.directory) for path in testnet.directory.rglob("*.npz")}
    assert data == {Path(name, "data", "shard.npz") for name in testnet.nodes}


def test_what_somebody_has_written_into_the_networks_file_counts(folder: Path) -> None:
    (folder / "network.toml").write_text(
        'name = "clinics"\narchitecture = "mlp/1x2x2/4"\nclasses = ["ill", "healthy", "other", "unclear"]\n'
        "[training]\nepochs = 3\nbatch_size = 8\n"
    )
    task = made(folder, training={"epochs": 2}).homes[0].load_genesis().tasks[0]

    assert task.terms.class_names == ("ill", "healthy", "other", "unclear")
    assert (task.specification.epochs, task.specification.batch_size) == (2, 8)


def test_sites_start_from_a_model_beside_their_networks_file_unless_another_is_said(folder: Path) -> None:
    first, second = (architecture("mlp/1x2x2/4").initial_weights(seed) for seed in (7, 8))
    (folder / "start.safetensors").write_bytes(first)
    (folder.parent / "other").write_bytes(second)
    (folder / "network.toml").write_text('initial = "start.safetensors"\n')

    for start, said in ((first, {}), (second, {"initial": str(folder.parent / "other")})):
        (home, _) = made(folder, **said).homes
        assert BlobStore(home.blobs).get(home.load_genesis().tasks[0].specification.initial_model) == start
        shutil.rmtree(folder.parent / "net")


@pytest.fixture
def hospitals(tmp_path: Path) -> Path:
    folder = tmp_path / "hospitals"
    folder.mkdir()
    ages, levels = np.arange(40) + 30, 200 + 10 * (np.arange(40) % 7)
    rows = [f"{age},{level},{age % 3}" for age, level in zip(ages, levels, strict=True)]
    for name in ("north", "south"):
        (folder / f"{name}.csv").write_text("\n".join(["age,cholesterol,diagnosis", *rows]))
    return folder


def made_of_tables(folder: Path) -> Any:
    options = homes.TestnetOptions(sites=str(folder), target="diagnosis", cuts=[1])
    return homes.make_testnet(folder.parent / "net", options)


def test_tables_are_learnt_by_a_schema_that_fits_all_sites(hospitals: Path) -> None:
    testnet = made_of_tables(hospitals)
    task = testnet.homes[0].load_genesis().tasks[0]

    assert load_testnet(testnet.directory) == testnet
    assert task.specification.architecture == "linear/1x1x2/2"
    assert task.terms.class_names == ("below 1", "from 1")
    assert len({load_shard(home.shard).schema for home in testnet.homes}) == 1


def test_a_site_with_another_unit_is_asked_about_it(hospitals: Path) -> None:
    text = (hospitals / "south.csv").read_text().splitlines()
    cells = [line.split(",") for line in text]
    rows = [f"{age},{float(level) / 38.67:.1f},{ill}" for age, level, ill in cells[1:]]
    (hospitals / "south.csv").write_text("\n".join([text[0], *rows]))

    with pytest.raises(DatasetError, match=r"south: cholesterol is about 5.9 .*mmol/l\? .*data schema .*north.csv"):
        made_of_tables(hospitals)
    (hospitals / "south.toml").write_text("factor.cholesterol = 38.67")
    assert made_of_tables(hospitals).nodes == ("north", "south")


def test_tables_need_to_know_what_is_predicted(hospitals: Path) -> None:
    said = complaint(run("testnet", "init", "-o", hospitals.parent / "net", "--sites", hospitals), 1)
    assert "name the target, which is the column to predict, or write" in said
    said = complaint(run("testnet", "init", "-o", hospitals.parent / "net", "--target", "diagnosis"), 2)
    assert "--outcome is for your own data" in said


def test_classes_are_the_same_ones_at_all_sites_where_only_the_model_is_said(tmp_path: Path) -> None:
    for site, classes in (("north", ("healthy", "ill")), ("south", ("ILL", "well"))):
        (tmp_path / "sites").mkdir(exist_ok=True)
        write_site(tmp_path / "sites" / f"{site}.npz", classes)
    homes = made(tmp_path / "sites", architecture="mlp/1x2x2/3").homes

    assert [load_shard(home.shard).train.class_names for home in homes] == [("healthy", "ill", "well")] * 2
    assert [load_shard(home.shard).train.histogram() for home in homes] == [(2, 2, 0), (0, 2, 2)]


def test_rare_values_of_several_sites_get_one_warning_with_a_command_that_lists_them(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (sites := tmp_path / "sites").mkdir()
    for site in ("north", "south"):
        wards = [f"{site}-annex"] * 2 + ["east", "west", "centre"] * 40
        rows = (f"{20 + row * 7 % 61},{ward},{row % 2}" for row, ward in enumerate(wards))
        (sites / f"{site}.csv").write_text("\n".join(["age,ward,ill", *rows]))
    homes.make_testnet(tmp_path / "net", homes.TestnetOptions(sites=str(sites), target="ill"))

    (message,) = (one for one in caplog.messages if "count as other" in one)
    assert message.startswith("ward has values that the schema does not list at 2 sites")
    assert "'north-annex' in 2 rows" in run(*shlex.split(message.split("`")[1])[1:]).output


def test_classes_that_one_site_alone_has_are_named(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    for site, classes in (("north", ("cat", "Dog ")), ("south", ("Katze", "dog")), ("west", ("cat", "dog"))):
        (tmp_path / "sites").mkdir(exist_ok=True)
        write_site(tmp_path / "sites" / f"{site}.npz", classes)
    assert made(tmp_path / "sites").homes

    (message, _) = caplog.messages
    assert message.startswith("3 classes, some of which occur at only one site (south: Katze): if two mean the same")


def test_pictures_are_read_once_and_what_is_left_out_is_said_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for site, size in (("north", 40), ("south", 300)):
        for number, name in enumerate(("cat", "dog") * 6):
            (tmp_path / "sites" / site / name).mkdir(parents=True, exist_ok=True)
            Image.new("RGB", (size + number, 40), (200, number, 0)).save(tmp_path / f"sites/{site}/{name}/{number}.png")
        (tmp_path / "sites" / site / "notes.txt").touch()
    read: list[int] = []
    homes.make_testnet(
        tmp_path / "net", homes.TestnetOptions(sites=str(tmp_path / "sites")), lambda done, _: read.append(done)
    )

    assert read.count(13) == 2
    hint, *messages = caplog.messages
    assert "--architecture auto would choose the pretrained encoder" in hint
    assert [message.partition("sites/")[2] for message in messages if "the new task" not in message] == [
        f"{site}: 12 images; left out: 1 .txt" for site in ("north", "south")
    ]


def test_nothing_is_left_of_a_network_that_could_not_be_made(folder: Path) -> None:
    with pytest.raises(HomeError, match="rounds: give at least 1"):
        made(folder, rounds=0)
    assert not (folder.parent / "net").exists()


def test_a_folder_without_sites_is_refused(tmp_path: Path) -> None:
    with pytest.raises(DatasetError, match="No such file or directory: give a folder"):
        sites_in(tmp_path / "nothing")
    with pytest.raises(DatasetError, match="has 0 sites: put a file or folder for each into it"):
        sites_in(tmp_path)
    (tmp_path / "north").mkdir()
    (tmp_path / "North.npz").touch()
    with pytest.raises(DatasetError, match="has 2 sites that are called north: rename their files"):
        sites_in(tmp_path)


def test_what_spreads_one_data_set_is_refused_for_sites(folder: Path) -> None:
    said = complaint(run("testnet", "init", "-o", folder.parent / "net", "--sites", folder, "-v", 3), 2)
    assert "--validators cannot be used with --sites" in said


def test_options_of_learning_say_what_the_networks_file_would(folder: Path) -> None:
    net = folder.parent / "net"
    assert run("testnet", "init", "-o", net, "--sites", folder, "--rounds", 7, "--consensus", "race").exit_code == 0
    (task,) = load_testnet(net).homes[0].load_genesis().tasks
    assert (task.specification.rounds, task.terms and task.terms.election) == (7, Election.RACE)
