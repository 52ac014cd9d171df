"""A task, its datasets and its models use one version of the image readers."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import bflnode
from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import input_version, terms_in_force, unsupported_term
from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.data.manifest import Preprocessing, TaskManifest
from bflnode.fl.data.samples import DatasetError, load_shard, save_shard
from bflnode.fl.loaders.datasets import load, read_inputs
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import architecture
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.testnets import folder, homes
from tests.consensus.economy.contract_harness import TERMS, network, publish
from tests.fl.encoders.tiny import DIMENSION, install_tiny
from tests.fl.images.test_folder import write_tree
from tests.fl.scans import dicom, scan
from tests.fl.serving.export.test_graphs import module_of
from tests.node.command_line import read, run
from tests.node.manifest_homes import requester_home

RAMP = np.arange(16, dtype=np.uint16).reshape(4, 4) * 200
RANGE = Preprocessing(intensity=(0, 6000))


def negative(values):
    return dicom(4095 - values, BitsStored=12, PhotometricInterpretation="MONOCHROME1")


def scans(place: Path, write=negative, count: int = 10) -> Path:
    return write_tree(place, {f"{'ab'[number % 2]}/{number}.png": write(RAMP + number) for number in range(count)})


def test_chain_sets_the_version_from_edition_5_on():
    asked = replace(TERMS, input_version=7)
    assert [input_version(terms_in_force(asked, rules_of(edition))) for edition in (4, 5)] == [1, 2]
    assert unsupported_term(asked, rules_of(4)) == "input_version"


@pytest.mark.parametrize(("edition", "version", "has_encoder"), [(4, 1, False), (4, 1, True), (5, 2, False)])
def test_data_prediction_and_model_file_follow_the_task(edition, version, has_encoder, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "home"))
    preprocessing = replace(RANGE, encoder=install_tiny("dinov2", tmp_path, monkeypatch) if has_encoder else None)
    identifier = f"linear/1x1x{DIMENSION}/2" if has_encoder else "linear/1x4x4/2"
    manifest = TaskManifest(class_names=("a", "b"), preprocessing=preprocessing).to_bytes()
    weights, harness = architecture(identifier).dump(module_of(identifier)), network(edition=edition)
    terms = replace(TERMS, manifest=manifest_of([manifest]).id)
    publish(harness, terms, architecture=identifier, classes=2, initial_model=manifest_of([weights]).id)
    home = requester_home(tmp_path / "home", harness, manifest, weights)

    write_tree(tmp_path / "new", {"negative": negative(RAMP), "plain": dicom(RAMP, BitsStored=12)})
    inverted, plain = read("model", "predict", "new", "--no-prior")["predictions"]
    assert (inverted["probabilities"] == pytest.approx(plain["probabilities"], abs=1e-5)) == (version == 2)
    assert (plain["notes"], len(inverted["notes"])) == ([], version == 1)

    read("model", "get", "--described", "-o", "model.safetensors")
    model = bflnode.load_model("model.safetensors")
    found = model(model.read("new")).softmax(dim=1)[0].tolist()
    assert found == pytest.approx(inverted["probabilities"], abs=1e-5)

    assert run("data", "add", "scans", scans(tmp_path / "scans"), "--task", harness.task_id.hex()).exit_code == 0
    stored = summary(next(home.root.glob("data/**/scans.npz")))
    assert stored.preprocessing.version == version
    assert [not stored.version_misfit(one) for one in (1, 2)] == [version == 1, version == 2]


def test_dataset_fits_both_versions_unless_its_pixels_may_differ(tmp_path):
    path = tmp_path / "shard.npz"
    save_shard(path, load("imagefolder", scans(tmp_path / "a", scan), LoadOptions(preprocessing=RANGE.with_version(1))))
    assert [summary(path).version_misfit(version) for version in (1, 2)] == ["", ""]
    with np.load(path) as arrays:  # as 0.3.0 stored it
        np.savez(tmp_path / "released.npz", **{key: arrays[key] for key in arrays if key != "input_version"})
    released = summary(tmp_path / "released.npz")
    assert released.version_misfit(1) == ""
    assert "data add NAME SOURCE --task TASK" in released.version_misfit(2)


@pytest.mark.slow
def test_testnet_without_a_range_has_the_version_of_its_data(tmp_path):
    data = scans(tmp_path / "data", lambda values: dicom(values.astype(np.uint8), PresentationLUTShape="INVERSE"), 400)
    options = folder.TestnetOptions(dataset="imagefolder", dataset_path=str(data), alpha=0)
    homes.make_testnet(tmp_path / "net", options)
    home = Home(tmp_path / "net" / "node0")
    task = home.load_genesis().founding_tasks[0]
    assert load_shard(home.shard).preprocessing.version == 2
    assert summary(home.shard).misfit(task.specification, terms_in_force(task.terms, rules_of(LATEST_EDITION))) == ""


@pytest.mark.parametrize("odd", [17, 300, -1])
def test_array_whose_scale_depends_on_another_sample_is_refused(odd, tmp_path):
    inputs = np.full((3, 1, 1, 2), 1.5 if odd == 17 else 200, np.float32)
    inputs[-1, 0, 0, 0] = odd
    np.savez(tmp_path / "a.npz", inputs=inputs)
    with pytest.raises(DatasetError, match="2 of 3 samples would be scaled differently"):
        read_inputs(tmp_path / "a.npz", (1, 1, 2))
    assert read_inputs(tmp_path / "a.npz", (1, 1, 2), intensity=(0, 255))[0, 0, 0, 0] == int(inputs[0, 0, 0, 0])
