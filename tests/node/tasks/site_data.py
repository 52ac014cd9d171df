"""Small image folders and text tables that the tiny encoders can tell apart."""

from collections.abc import Iterable
from pathlib import Path

import numpy as np
from PIL import Image

COLOURS = {"blue": (0, 0, 200), "green": (0, 200, 0), "red": (200, 0, 0)}
TOPICS = {"Gebühr": "abc", "кредитный": "klm", "送金": "xyz"}


def write_images(folder: Path, classes: Iterable[str] = COLOURS, seed: int = 0) -> Path:
    generator = np.random.default_rng(seed)
    for name in classes:
        (folder / name).mkdir(parents=True)
        for number in range(10):
            pixels = generator.integers(0, 40, (16, 16, 3)) + COLOURS[name]
            Image.fromarray(pixels.astype(np.uint8)).save(folder / name / f"{number}.png")
    return folder


def write_texts(path: Path, classes: Iterable[str] = TOPICS, seed: int = 0) -> Path:
    generator = np.random.default_rng(seed)
    rows = [f"{''.join(generator.choice(list(TOPICS[name]), 16))},{name}\n" for name in classes for _ in range(15)]
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("text,label\n" + "".join(rows), encoding="utf-8")
    return path
