"""Pictures as people have them: turned, deep, transparent, of all formats and sizes, among copies and broken files."""

from pathlib import Path

import numpy as np
import pytest

from benchmarks import own_pictures
from bflnode.fl.images.folder import load_image_folder

PICTURES = 24

MAX_DIFFERENCE = 4
"""Of 255: photographs lose as much when they are compressed, and scans of one bit when they are scaled."""


@pytest.mark.parametrize("site", own_pictures.SITES)
def test_a_messy_folder_gives_the_same_samples_as_the_cleaned_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, site: str
) -> None:
    monkeypatch.setattr(own_pictures, "PHONE_SIDE", 120)
    digits, names = own_pictures.digits()
    pictures = own_pictures.in_mode(site, digits[:PICTURES])
    own_pictures.write_as_found(tmp_path / "found", site, names, pictures)
    own_pictures.write_cleaned(tmp_path / "cleaned", names, own_pictures.taken(site, pictures))
    found, cleaned = (
        load_image_folder(tmp_path / name, input_shape=(1, 16, 16), class_names=names).train
        for name in ("found", "cleaned")
    )

    assert found.labels.tolist() == cleaned.labels.tolist()
    assert np.abs(found.inputs.astype(int) - cleaned.inputs).max() <= MAX_DIFFERENCE
    scaling = [message for message in caplog.messages if "scaled by their own bit depth" in message]
    assert bool(scaling) == (site in ("scans", "plates"))
    (said,) = (message for message in caplog.messages if message not in scaling)
    assert f"found: {PICTURES} images; left out: 1 .txt, 1 .xlsx, 1 copy: " in said
    assert "1 unreadable: " in said
