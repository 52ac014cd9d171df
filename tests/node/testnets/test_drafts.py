"""The settings that a testnet drafts from its images and from its initial model."""

import tomllib
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.manifest import Preprocessing, TaskManifest
from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription
from bflnode.node.config.home import HomeError
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.testnets import homes
from tests.fl.images.test_folder import picture, write_tree
from tests.fl.scans import dicom

RAMP = np.arange(32 * 32, dtype=np.uint16).reshape(32, 32) * 3


def plain(values):
    return dicom(values, BitsStored=12)


def inverted_as_16_bits(values):
    return dicom(4095 - values, BitsStored=16, PhotometricInterpretation="MONOCHROME1")


def scans(place: Path, write=plain, count: int = 9) -> Path:
    names = ("0", "0", "0", "0", "1", "1", "1", "-1", "-1")
    return write_tree(place, {f"{names[number % 9]}/{number}.png": write(RAMP + number) for number in range(count)})


def of_sites(folder: Path, second=plain, **agreed):
    scans(folder / "sites" / "north"), scans(folder / "sites" / "south", second)
    homes.make_testnet(folder / "net", homes.TestnetOptions(sites=str(folder / "sites"), agreed=agreed))
    return tomllib.loads((folder / "net" / "network.toml").read_text())


def described(folder: Path, intensity) -> str:
    identifier, names = "cnn/1x16x16/2", ("0", "1")
    weights = architecture(identifier).initial_weights(1)
    manifest = TaskManifest(class_names=names, preprocessing=Preprocessing(intensity=intensity)).to_bytes().decode()
    description = ModelDescription(content_id(weights), identifier, names, manifest=manifest, input_version=2)
    (folder / "start").write_bytes(with_description(weights, description))
    return str(folder / "start")


def test_no_range_is_drafted_that_would_spoil_inverted_images(tmp_path, caplog):
    assert "intensity" not in of_sites(tmp_path, inverted_as_16_bits)

    north, south = (load_shard(tmp_path / "net" / name / "data" / "shard.npz") for name in ("north", "south"))
    assert abs(north.train.inputs.mean() - south.train.inputs.mean()) < 1
    [warning] = [line for line in caplog.messages if "MONOCHROME1" in line]
    assert "south" in warning


def test_a_given_range_tells_the_site_with_inverted_images_the_cause(tmp_path, caplog):
    of_sites(tmp_path, inverted_as_16_bits, intensity=[0, 4095])

    [warning] = [line for line in caplog.messages if "9 of 9 images" in line]
    assert all(words in warning for words in ("south", "MONOCHROME1", "use a task without `intensity`"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "chosen"),
    [
        ("data", "64x64 pixels: this is the default for mixed or large sizes, and b/odd.png is 9x9 pixels, but "),
        ("sites", "16x16 pixels: the sites' image sizes differ, and 2 of 3 sites have this one (a site with mixed"),
    ],
    ids=["data", "sites"],
)
def test_a_drafted_image_size_is_explained_and_the_advised_option_sets_another(tmp_path, caplog, option, chosen):
    files = {f"{'ab'[number % 2]}/{number}.png": picture(number, size=(16, 16)) for number in range(80)}
    for name in ("east", "north", "south"):
        folder = write_tree(tmp_path / "sites" / name, files)
    write_tree(folder, {"b/odd.png": picture(99, size=(9, 9))})
    source = {option: str(folder if option == "data" else folder.parent)}
    homes.make_testnet(tmp_path / "net", homes.TestnetOptions(**source))

    [note] = [line for line in caplog.messages if f"the new task resizes images to {chosen}" in line]
    advised = note.partition("--architecture ")[2].replace("HEIGHTxWIDTH", "20x24")
    caplog.clear()
    homes.make_testnet(tmp_path / "other", homes.TestnetOptions(**source, agreed={"architecture": advised}))

    assert tomllib.loads((tmp_path / "other" / "network.toml").read_text())["architecture"] == "convnet/3x20x24/2"
    assert "resizes images" not in caplog.text


def test_drafted_classes_are_shown_with_their_counts(tmp_path, caplog):
    of_sites(tmp_path)

    assert "the new task gets 3 classes, with these numbers of samples: '-1' (4), '1' (6), '0' (8)" in caplog.messages


@pytest.mark.parametrize("intensity", [[100, 3000], None])
def test_sites_take_size_and_range_from_the_initial_model_and_warn_once(tmp_path, caplog, intensity):
    drafted = of_sites(tmp_path, initial=described(tmp_path, intensity and tuple(intensity)))

    assert (drafted["architecture"], drafted.get("intensity")) == ("cnn/1x16x16/3", intensity)
    assert ["has other classes" in line for line in caplog.messages if "the model in start" in line] == [True]


def test_a_partitioned_folder_takes_size_and_range_from_the_initial_model(tmp_path):
    options = homes.TestnetOptions(
        validators=2,
        alpha=0,
        dataset="imagefolder",
        dataset_path=str(scans(tmp_path / "scans", count=180)),
        initial=described(tmp_path, (100, 3000)),
    )
    shard = load_shard(homes.make_testnet(tmp_path / "net", options).homes[0].shard)

    assert (shard.input_shape, shard.preprocessing.intensity) == ((1, 16, 16), (100, 3000))


def test_a_model_for_another_size_is_refused_with_both_architectures(tmp_path):
    said = r"^start is not a model of cnn/1x32x32/3 \(it is a cnn/1x16x16/2, whose tensors differ\): give the task"
    with pytest.raises(HomeError, match=said):
        of_sites(tmp_path, initial=described(tmp_path, None), architecture="cnn/1x32x32/3")
