"""Images in memory get the predictions of their files."""

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from torch import nn

import bflnode
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from tests.fl.serving.test_loaded_model import model_file
from tests.fl.train.test_own_contract import Task, _restored_determinism  # noqa: F401 - a fixture

PIXELS = np.random.default_rng(0).integers(0, 256, (5, 11, 9, 4), np.uint8)
RGB = PIXELS[..., :3]


def saved(images, folder):
    paths = [folder / f"{index}.png" for index in range(len(images))]
    for image, path in zip(images, paths, strict=True):
        Image.fromarray(image).save(path)
    return paths


@pytest.fixture(params=["3x11x9", "3x6x7", "1x11x9", "1x6x7"])
def model(request):
    return bflnode.load_model(model_file(None, f"linear/{request.param}/2"))


def test_pil_images_of_every_mode_and_orientation_equal_their_files(model, tmp_path):
    colour, exif = Image.fromarray(RGB[0]), Image.Exif()
    exif[0x0112] = 6
    colour.save(tmp_path / "turned.jpg", exif=exif)
    colour.convert("CMYK").save(tmp_path / "print.jpg")
    colour.convert("P").save(tmp_path / "palette.png", transparency=0)
    saved([PIXELS[1], RGB[2, :5], RGB[3, ..., 0], RGB[4, ..., 0].astype(np.uint16) * 200], tmp_path)
    paths = sorted(tmp_path.iterdir())
    images, expected = [Image.open(path) for path in paths], model.read(paths)

    for given in images, iter(images), pd.Series(images), [image.copy() for image in images]:
        assert torch.equal(model.read(given), expected)
    assert model.predict_proba(images) == pytest.approx(model.predict_proba(paths))
    assert model.predict_proba(images[0]) == pytest.approx(model.predict_proba(paths[0]))


def test_arrays_in_either_channel_order_equal_their_files(model, tmp_path):
    first, expected = RGB.transpose(0, 3, 1, 2), model.predict_proba(saved(RGB, tmp_path))
    for given in RGB, first, list(RGB), tuple(first), RGB / 255, [RGB[0] / 255, Image.fromarray(RGB[1]), *first[2:]]:
        assert model.predict_proba(given) == pytest.approx(expected, abs=1e-6)
    assert model.predict_proba(RGB[0]) == pytest.approx(expected[:1], abs=1e-6)
    varied = [PIXELS[0], RGB[1, :5], RGB[2, ..., 0]]
    assert torch.equal(model.read(varied), model.read(saved(varied, tmp_path)))


def test_an_image_that_cannot_be_converted_is_refused_by_its_index(tmp_path):
    model = bflnode.load_model(model_file(None, "linear/3x6x7/2"))
    with Image.open(saved(RGB, tmp_path)[0]) as closed:
        pass
    for image, fault in (
        (RGB[1] / 127 - 1, "image 1 has float64 values from -1"),
        (RGB[1].astype(int), "image 1 has int64 values .* as uint8"),
        (Image.fromarray(RGB[1, ..., 0].astype("f")), "image 1 has signed or 32-bit pixels"),
        (closed, "image 1 cannot be read"),
        (RGB[1, :3], "does not show its channel axis"),
    ):
        with pytest.raises(ValueError, match=fault):
            model.predict([RGB[0], image])


def test_an_own_model_takes_them_too_and_warns_once_of_a_transform(tmp_path, caplog):
    def build():
        return nn.Sequential(nn.Conv2d(3, 4, 2), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(4, 2))

    data = LabelledData(RGB[:, :6, :7].transpose(0, 3, 1, 2).copy(), np.arange(5) % 2, ("a", "b"))
    save_shard(tmp_path / "imported.npz", Shard(data, data))
    model = Task(tmp_path / "imported.npz", build).delivered()
    first = RGB.transpose(0, 3, 1, 2)
    assert model.outputs(first) == pytest.approx(model(torch.tensor(first)).detach().numpy()), "not resized"
    expected = model.predict_proba(saved(RGB, tmp_path))

    for given in RGB, list(first), list(map(Image.fromarray, RGB)), model.read(RGB):
        assert model.predict_proba(given) == pytest.approx(expected)
    assert caplog.text.count("does not record a transform") == 1
