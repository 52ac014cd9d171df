from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.images.file import decode_image
from bflnode.fl.images.folder import load_image_folder, load_images
from bflnode.fl.images.intensity import Intensity, to_uint8
from bflnode.fl.loaders.datasets import DatasetError, load
from bflnode.fl.models.architectures import architecture
from bflnode.fl.serving.unlabelled import read_unlabelled
from bflnode.node.ingest.source import DataRequirements, DataSource, load_options
from tests.fl.images.test_folder import write_tree
from tests.fl.scans import dicom, scan

RAMP = np.arange(64).reshape(8, 8)


@pytest.mark.parametrize("bits", [12, 16])
def test_default_keeps_the_upper_bits_as_stored_models_expect(bits: int) -> None:
    values = np.arange(2**bits).reshape(64, -1)
    assert np.array_equal(decode_image(scan(values), None).pixels[0], values >> (bits - 8))


def test_larger_value_is_never_darker() -> None:
    generator = np.random.default_rng(0)
    for low, high in np.sort(generator.normal(0, 1000, (50, 2))):
        levels = to_uint8(np.sort([-np.inf, 1e308, *generator.normal(0, 1000, 200)]), (low, high)).tolist()
        assert (levels[0], levels[-1], levels) == (0, 255, sorted(levels))


@pytest.mark.parametrize("intensity", [None, (100, 3000)])
def test_image_is_the_same_alone_in_a_folder_and_in_training(tmp_path: Path, intensity: Intensity | None) -> None:
    generator = np.random.default_rng(0)
    files = {f"a/{top:05}.png": scan(generator.integers(0, top, (8, 8))) for top in (200, 4096, 4200, 9000, 65536)}
    trained = load_image_folder(write_tree(tmp_path, files), input_shape=(1, 4, 4), intensity=intensity).train.inputs
    assert np.array_equal(trained, load_images(tmp_path, (1, 4, 4), intensity=intensity)[1])
    assert np.array_equal(
        trained, [load_images(tmp_path / name, (1, 4, 4), intensity=intensity)[1][0] for name in files]
    )


def test_bright_pixel_changes_no_other_pixel() -> None:
    pixels = decode_image(scan(np.where(RAMP == 0, 65535, RAMP * 32)), None).pixels
    assert pixels.ravel().tolist() == [255, *range(2, 128, 2)]


@pytest.mark.parametrize("dtype", [np.float32, np.int32])
def test_task_range_makes_signed_and_float_tiff_readable(dtype: type) -> None:
    assert decode_image(scan([[-200, 0, 50]], "TIFF", dtype), None, (-100, 100)).pixels.tolist() == [[[0, 128, 192]]]


@pytest.mark.parametrize(
    ("content", "intensity", "message"),
    [
        (scan(RAMP), None, "1 of 2 images keep at most 16 grey levels (odd.png): set `intensity"),
        (scan(RAMP * 66), None, "outside the default range 0 to 4095, which are clipped (odd.png)"),
        (scan(RAMP * 999), None, "1 images read as 12-bit (usual.png) and 1 read as 16-bit (odd.png)"),
        (scan(RAMP * 999), (0, 4000), "over 90 % of their pixels clipped to black or white (odd.png)"),
        (dicom(np.uint16(RAMP * 99)), (0, 4000), "over 10 % of their pixels above the task's `intensity` (odd.png)"),
        (scan(RAMP, dtype=np.uint8), (0, 4000), "`intensity` does not apply (odd.png)"),
    ],
    ids=["flat", "outliers", "mixed", "clipped", "saturated", "8-bit"],
)
def test_poor_scaling_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, content: bytes, intensity: Intensity | None, message: str
) -> None:
    load_images(
        write_tree(tmp_path, {"odd.png": content, "usual.png": scan(RAMP * 60)}), (1, 8, 8), intensity=intensity
    )
    (warning,) = caplog.messages
    assert message in warning


@pytest.mark.parametrize(
    ("kind", "factors", "reason"),
    [
        ("imagefolder", [60, 999], "4 read as 16-bit"),
        ("imagefolder", [1, 2], "8 of 8 images keep at most 16 grey levels"),
        ("imagefolder", [998, 999], "scaled by their own bit depth"),
        ("npz", [0.1, 4], "every sample is divided by 255, but 4 of 8"),
        ("npz", [4.0, 5.0], "no sample is divided by 255, but 4 of 8"),
    ],
)
def test_default_scale_warns_and_is_the_same_in_every_command(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str, factors: list[float], reason: str
) -> None:
    images, task = [RAMP * factor for factor in factors * 4], DataRequirements("scans", architecture("cnn/1x8x8/2"), ())
    if kind == "npz":
        np.savez(path := tmp_path / "a.npz", x=images, inputs=np.array(images)[:, None], y=[0, 1] * 4)
    else:
        path = write_tree(tmp_path, {f"{row % 2}/{row}.png": scan(image) for row, image in enumerate(images)})
    predicted = None if kind == "npz" else sorted(map(bytes, read_unlabelled(path, (1, 8, 8)).inputs))
    for known in (task, None):
        caplog.clear()
        shard = load(kind, path, load_options(DataSource(), known))
        trained = sorted(map(bytes, (*shard.train.inputs, *shard.test.inputs)))
        predicted = predicted or trained  # prediction refuses such arrays
        assert trained == predicted
        assert any(reason in text and "`intensity = " in text for text in caplog.messages)


def test_stated_range_gives_a_dark_image_the_scale_of_a_16_bit_model(tmp_path: Path) -> None:
    path = write_tree(tmp_path, {"dark.png": scan(RAMP * 60)})
    assert np.array_equal(read_unlabelled(path, (1, 8, 8), intensity=(0, 65535)).inputs[0, 0], RAMP * 60 >> 8)
    with pytest.raises(DatasetError, match="whose task has no range"):
        read_unlabelled(path, (1, 8, 8), intensity=(0, 65535), preprocessing=Preprocessing(intensity=(0, 4095)))
