"""The kinds of source that `data add` and `init` take, and their options."""

import gzip

import numpy as np
import pytest
from PIL import Image

from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import load_shard
from bflnode.fl.loaders.datasets import load, read_inputs
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import architecture
from bflnode.node.ingest.datasets import data_commitment, kind_of
from bflnode.node.ingest.source import DataRequirements, fitting_task
from tests.fl.images.test_folder import picture, write_tree
from tests.node.command_line import complaint, run
from tests.node.privacy.sites import Site


@pytest.mark.parametrize("has_table", [False, True])
def test_a_patients_images_stay_one_unit_when_they_are_read_again(tmp_path, has_table):
    site, rows, scans = Site(tmp_path), ["scan,finding,who"], tmp_path / "scans"
    for number, image in enumerate(np.random.default_rng(0).integers(0, 256, (160, 4, 4), dtype=np.uint8)):
        finding, patient = ("clear", "ill")[number % 2], f"p{number % 80}"
        (folder := scans if has_table else scans / finding / patient).mkdir(parents=True, exist_ok=True)
        Image.fromarray(image).save(folder / f"{number}.png")
        rows.append(f"{number}.png,{finding},{patient}")
    (tmp_path / "findings.csv").write_text("\n".join(rows))
    labels = ("--labels", tmp_path / "findings.csv", "--target", "finding", "--image-column", "scan") * has_table
    site.command("data", "add", "scans", scans, *labels, *("--unit", "who") * has_table, "--privacy", "required")
    added = site.command("data", "add", "scans", scans, *labels, "--force")

    shard = load_shard(site.gate.store.path("scans"))
    assert (added["class_names"], added["policy"]["unit"]) == (["clear", "ill"], "who" if has_table else "patient")
    assert len(set(shard.train.units) ^ set(shard.test.units)) == 80


def test_images_of_mixed_sizes_are_imported_before_their_task(tmp_path):
    files = {f"{'ab'[number % 2]}/{number}.png": picture(number, size=(12, 8)) for number in range(20)}
    site, photos = Site(tmp_path), write_tree(tmp_path / "photos", {**files, "b/odd.png": picture(99, size=(9, 9))})

    assert site.command("data", "add", "photos", photos)["input_shape"] == [3, 64, 64]
    site.command("data", "add", "photos", photos, "--input-shape", "3x8x12", "--force")
    task = DataRequirements("later", architecture("mlp/3x8x12/2"), ("a", "b"), preprocessing=Preprocessing(version=2))
    assert fitting_task(load_shard(site.gate.store.path("photos")), [task], "photos") == "later"
    again = site.command("data", "add", "photos", photos, "--input-shape", "1x4x4", "--force")
    assert again["input_shape"] == [1, 4, 4]
    assert not any("the shape was" in warning for warning in again["warnings"])


def test_options_that_do_not_apply_are_refused(tmp_path):
    site, table = Site(tmp_path), tmp_path / "north.csv"
    (tmp_path / "IM1").write_bytes(bytes(128) + b"DICM" + bytes(64))
    for words, code, reason in [
        ((table, "--text", "age"), 1, "needs a text encoder"),
        ((table, "--labels", table), 2, "only to images"),
        (("digits", "--text", "age"), 2, "column of a table"),
        ((table, "--encoder", "minilm", "--task", "first"), 2, "not both"),
        ((f"folder:{tmp_path}", "--task", "first"), 1, "only a recipe"),
        ((f"folder:{tmp_path}", "--encoder", "minilm"), 1, "only a recipe"),
        ((tmp_path / "IM1",), 1, "single image"),
        (("digits", "--input-shape", "1x8x8"), 2, "only to a folder or archive"),
        (("digits", "--input-shape", "1x8x8", "--task", "first"), 2, "the task sets"),
        (("digits", "--input-shape", "1x8x8", "--encoder", "resnet18"), 2, "the encoder sets"),
        *((("digits", "--input-shape", shape), 2, "such as 3x64x64") for shape in ("8x8", "2x8x8", "1x0x8", "1x8x257")),
    ]:
        assert reason in complaint(run("data", "add", "new", *words, "--home", site.home.root), code)


def test_compressed_tables_parquet_parts_and_dicom_folders_are_recognised(tmp_path):
    for name in ("parts/a.parquet", "export/IM1", "export/labels.csv", "a.csv.gz"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(gzip.compress(b"a,b"))
    assert [kind_of(tmp_path / name) for name in ("a.csv.gz", "parts", "export")] == ["table", "table", "imagefolder"]


def test_arrays_are_scaled_alike_for_training_and_prediction(tmp_path):
    scans, path = np.tile(np.array([-2000, -600, 3000], np.int16), (4, 1, 1, 1)), tmp_path / "scans.npz"
    np.savez(path, x=scans, y=[0, 0, 1, 1], inputs=scans)
    shard = load("npz", path, LoadOptions(preprocessing=Preprocessing(intensity=(-1000, 1000))))
    for inputs in (shard.train.inputs, read_inputs(path, (1, 1, 3), intensity=shard.preprocessing.intensity)):
        assert inputs[0].ravel().tolist() == [0, 51, 255]
    assert data_commitment(path, bytes(32)) == tagged_hash("data", bytes(32), path.read_bytes())
