"""Write synthetic data for an example recipe, one folder per site: python make_sites.py segmentation sites"""

import argparse
from pathlib import Path

import numpy as np
from PIL import Image


def regression(site, split, count, random):
    x = random.normal(size=(4 * count, 10))
    y = 0.6 * x[:, 0] - 0.5 * x[:, 1] + np.tanh(x[:, 2]) + random.normal(0, 0.1, len(x))
    header = ",".join([*(f"x{column}" for column in range(10)), "target"])
    np.savetxt(site / f"{split}.csv", np.column_stack([x, y]), "%.4f", ",", header=header, comments="")


def segmentation(site, split, count, random):
    rows, columns = np.mgrid[:32, :32]
    for number in range(count):
        (row, column), (height, width) = random.uniform(8, 24, 2), random.uniform(4, 9, 2)
        mask = ((rows - row) / height) ** 2 + ((columns - column) / width) ** 2 < 1
        image = random.normal(random.uniform(60, 100) + 70 * mask, 25)
        for kind, pixels in (("images", image), ("masks", 255 * mask)):
            (site / split / kind).mkdir(parents=True, exist_ok=True)
            Image.fromarray(pixels.clip(0, 255).astype(np.uint8)).save(site / split / kind / f"{number}.png")


def lora(site, split, count, random):
    parts = (
        ("Pump", "Valve", "Fan", "Boiler"),
        range(1, 100),
        ("leaks", "rattles", "overheats", "stalls"),
        ("at night.", "under load.", "after a restart."),
    )
    lines = (" ".join(str(random.choice(part)) for part in parts) for _ in range(count))
    (site / f"{split}.txt").write_text("\n".join(lines) + "\n")


WRITERS = {writer.__name__: writer for writer in (regression, segmentation, lora)}


def make_sites(example, folder, sites):
    random = np.random.default_rng(0)
    for number in range(sites):
        site = folder / f"site{number}"
        site.mkdir(parents=True)
        for split, count in (("train", 32), ("test", 8)):
            WRITERS[example](site, split, count, random)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("example", choices=WRITERS)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--sites", type=int, default=4)
    arguments = parser.parse_args()
    if arguments.folder.exists():
        parser.error(f"{arguments.folder} exists: give a new folder")
    make_sites(**vars(arguments))
