"""The sites' raw data, in which a skipped step changes labels.

The classes are levels of one quantity on an unusual scale, so another scale or offset gives another class. Their names
are not sorted and look like numbers. South lacks a class, and its test samples are the new inputs of all predictions.
"""

from pathlib import Path

import numpy as np
import pandas as pd
from PIL import Image

CLASSES = ["0300", "0010", "7", "0020"]
SITES = {"north": (0, 1, 2, 3), "south": (0, 2, 3)}
SITE = "south"

NEW_IMAGES, NEW_ARRAY, NEW_TABLE = Path(SITE, "test"), Path(SITE, "test.npz"), Path("new.csv")

CENTRES, SCALES = {"income": 50_000, "sugar": 0.004}, {"income": 9_000, "sugar": 0.001}
SCHEMA = f"""[schema]
version = 2
target = "code"
[schema.classes]
{chr(10).join(f'"{name}" = ["{name}"]' for name in CLASSES)}
[schema.columns]
{chr(10).join(f"{name} = {{ centre = {CENTRES[name]}, scale = {SCALES[name]} }}" for name in CENTRES)}
"""


def _splits(train, test):
    """Each site's and split's levels and labels. One test label is wrong, so that no accuracy is trivially 1."""
    for site, present in SITES.items():
        for split, count in (("train", train), ("test", test)):
            levels = np.resize(present, count)
            yield site, split, levels, np.array([levels[1], *levels[1:]]) if split == "test" else levels


def save_images():
    """JPEG files of 24x32 pixels: a shade of orange in the centre, and a dark margin that a crop removes."""
    draw = np.random.default_rng(0)
    for site, split, levels, labels in _splits(24, 12):
        for number, (level, label) in enumerate(zip(levels, labels, strict=True)):
            pixels = draw.normal(30, 6, (24, 32, 3))
            pixels[2:22, 6:26] += np.multiply([50, 35, 20], level + 0.5)
            (folder := Path(site, split, CLASSES[label])).mkdir(parents=True, exist_ok=True)
            Image.fromarray(pixels.clip(0, 255).astype(np.uint8)).save(folder / f"{number:02}.jpg", quality=90)


def new_image_paths():
    return sorted(NEW_IMAGES.rglob("*.jpg"))


def new_images():
    return [Image.open(path) for path in new_image_paths()]


def save_vectors():
    """Three floats between -9 and 9."""
    draw = np.random.default_rng(0)
    for site, split, levels, labels in _splits(24, 12):
        Path(site).mkdir(exist_ok=True)
        values = draw.normal(levels[:, None] * [2, -2, 0] + [1, -1, 3], 0.3).astype(np.float32)
        np.savez(Path(site, f"{split}.npz"), x=values, y=np.array(CLASSES)[labels])


def save_tables():
    """The columns are not in the schema's order, and `visit` is no input."""
    draw = np.random.default_rng(0)
    Path("schema.toml").write_text(SCHEMA)
    for site, present in {**SITES, "east": SITES["north"]}.items():
        levels = np.resize(present, 120)
        income, sugar = draw.normal([levels - 1.5, 1.5 - levels], 0.3)
        columns = {"visit": draw.integers(0, 900, 120), "sugar": (0.004 + 0.001 * sugar).round(5)}
        columns |= {"income": (50_000 + 9_000 * income).round(), "code": np.array(CLASSES)[levels]}
        pd.DataFrame(columns).to_csv(f"{site}.csv", index=False)


def save_texts():
    """Each class has its own letters in `message`. The column `reply` has those of another class."""
    draw = np.random.default_rng(0)
    Path("sites").mkdir()
    for site, present in SITES.items():
        levels = np.resize(present, 60)
        columns = {
            name: ["".join(draw.choice(list("abcdefghijklmnopqrstuvwx"[6 * one :][:6]), 9)) for one in letters]
            for name, letters in (("reply", 3 - levels), ("message", levels))
        }
        pd.DataFrame({**columns, "code": np.array(CLASSES)[levels]}).to_csv(f"sites/{site}.csv", index=False)


def read_table(path=NEW_TABLE):
    return pd.read_csv(path, dtype={"code": str})
