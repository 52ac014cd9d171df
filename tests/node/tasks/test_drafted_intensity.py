"""A task that is drafted from images of more than 8 bits fixes their range."""

import tomllib
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.loaders.datasets import load, load_shard
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.simulation.population import load_data
from bflnode.fl.support.progress import silent
from bflnode.node.cli.admin.founding import found
from bflnode.node.config.home import Home
from bflnode.node.membership.founding.sites import SiteNetworkOptions, data_of_all
from bflnode.node.testnets import folder, homes
from bflnode.node.testnets.models import founding_model
from tests.fl.images.test_folder import write_tree
from tests.fl.scans import dicom, scan

RAMP = np.arange(64, dtype=np.uint16).reshape(8, 8)


def scans(place: Path, contents: list[bytes]) -> Path:
    return write_tree(place, {f"{'ab'[number % 2]}/{number}.png": content for number, content in enumerate(contents)})


@pytest.mark.parametrize(
    ("contents", "expected"),
    [
        ([scan(RAMP * 60)] * 9 + [scan(RAMP * 999)], [0, 4095]),
        ([scan(RAMP * 60), scan(RAMP * 999)] * 5, [0, 65535]),
        ([dicom(RAMP, Modality="CT", WindowCenter=40, WindowWidth=80)] * 10, [-1024, 3071]),
        ([dicom(RAMP, Modality="MR", WindowCenter=40, WindowWidth=80)] * 10, [0, 64]),
        ([dicom(RAMP * 200, Modality="DX", BitsStored=14)] * 9 + [dicom(RAMP * 999)], [0, 16384]),
        ([dicom(RAMP * 60, Modality="MR", RescaleSlope=8, RescaleIntercept=-1000)] * 10, [-1024, 32768]),
        ([scan(RAMP, dtype=np.uint8)] * 10, None),
    ],
)
def test_drafted_network_file(tmp_path: Path, contents: list[bytes], expected: list[int] | None) -> None:
    result = CliRunner().invoke(found, [f"--draft=imagefolder:{scans(tmp_path, contents)}"])
    assert result.exit_code == 0, result.output
    assert tomllib.loads(result.stdout).get("intensity") == expected


@pytest.mark.parametrize("has_sites", [True, False])
def test_testnet_scales_dark_and_bright_images_alike(tmp_path: Path, has_sites: bool) -> None:
    dark, bright, data = [scan(RAMP * 64)] * 200, [scan(RAMP * 1024)] * 200, tmp_path / "data"
    if has_sites:
        scans(data / "north", dark[:40])
        scans(data / "south", bright[:40])
        options = folder.TestnetOptions(sites=str(data))
    else:
        options = folder.TestnetOptions(dataset="imagefolder", dataset_path=str(scans(data, dark + bright)), alpha=0)
    homes.make_testnet(tmp_path / "net", options)
    home = Home(tmp_path / "net" / ("north" if has_sites else "node0"))
    shard = load_shard(home.shard)
    assert shard.preprocessing == founding_model(home).manifest.preprocessing == Preprocessing(intensity=(0, 65535))
    assert shard.train.inputs[:, 0, -1, -1].min() == 15


def test_experiments_scale_dark_and_bright_images_alike(tmp_path: Path) -> None:
    for site in ("north", "south"):
        images = scans(tmp_path / site, [scan(RAMP * 64)] * 10 + [scan(RAMP * 1024)] * 10)
    for shard in (load_data("imagefolder", images), *data_of_all(tmp_path, "", SiteNetworkOptions(), silent).values()):
        assert set(shard.train.inputs[:, 0, -1, -1]) == {15, 252}


def test_import_without_a_range_warns(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    load("imagefolder", scans(tmp_path, [scan(RAMP * 60)] * 10))
    assert "For one scale at all sites" in caplog.text


def test_floats_from_0_to_1_do_not_turn_black_silently(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    np.savez(tmp_path / "a.npz", x=[RAMP / 64] * 10, y=[0, 1] * 5)
    load("npz", tmp_path / "a.npz", LoadOptions(preprocessing=Preprocessing(intensity=(0, 4095))))
    assert "keeps at most 16 grey levels" in caplog.text
