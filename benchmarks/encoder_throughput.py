"""Measure how many records per second `data add` turns from files into embeddings.

    python -m benchmarks.encoder_throughput BANKING77.csv CIFAR10_FOLDER

Fetch the three built-in encoders first. Each case runs three times after a warm-up, on the CPU and with an empty
embedding cache. Imports and the loading of weights are not timed. Texts are Banking77's questions, small images are
CIFAR-10's, and photographs are JPEG mosaics of those with 12 megapixels. Records are drawn with seed 0.
"""

import argparse
import csv
import os
import statistics
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import numpy as np
import torch
from PIL import Image

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.encoders import load_encoder, resolve_encoder
from bflnode.fl.encoders.cache import CACHE_VARIABLE, clear_cache
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions

CASES = (
    ("minilm", "texts", 500),
    ("resnet18", "small images", 192),
    ("resnet18", "photographs", 12),
    ("dinov2-small", "small images", 16),
    ("dinov2-small", "photographs", 8),
)
"""Encoder, input and a number of records that takes a few seconds."""

PHOTOGRAPH_SIZE = (4000, 3000)
REPEATS = 3


def write_texts(source: Path, count: int, folder: Path) -> Path:
    with source.open(newline="") as file:
        questions = sorted({row["text"].strip() for row in csv.DictReader(file)})
    texts = np.random.default_rng(0).choice(questions, count, replace=False)
    table = folder / "texts.csv"
    with table.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(("text", "label"))
        writer.writerows((text, "ab"[row % 2]) for row, text in enumerate(texts))
    return table


def write_images(source: Path, count: int, folder: Path, *, as_photographs: bool) -> Path:
    files = sorted(file for file in source.rglob("*") if file.suffix in (".jpg", ".png"))
    generator = np.random.default_rng(0)
    chosen = generator.choice(len(files), 768, replace=False)
    tiles = np.stack([np.asarray(Image.open(files[index])) for index in chosen])
    for number in range(count):
        if as_photographs:
            grid = generator.permutation(tiles).reshape(24, 32, 32, 32, 3)
            mosaic = grid.transpose(0, 2, 1, 3, 4).reshape(768, 1024, 3)
            image = Image.fromarray(mosaic).resize(PHOTOGRAPH_SIZE)
        else:
            image = Image.fromarray(tiles[number])
        target = folder / "images" / "ab"[number % 2] / f"{number}.jpg"
        target.parent.mkdir(parents=True, exist_ok=True)
        image.save(target, quality=90)
    return folder / "images"


def import_times_s(name: str, path: Path) -> list[float]:
    """Wall time of each import after the warm-up."""
    encoder = load_encoder(resolve_encoder(name))
    kind, options = "imagefolder", LoadOptions(preprocessing=Preprocessing(encoder=encoder.spec))
    if encoder.spec.modality == "text":
        kind, options = "table", replace(options, text="text", table=TableOptions(target="label"))
    times_s = []
    with patch("bflnode.fl.loaders.encoded.load_encoder", return_value=encoder):
        for _ in range(1 + REPEATS):
            clear_cache()
            started_s = time.perf_counter()
            load(kind, path, options)
            times_s.append(time.perf_counter() - started_s)
    return times_s[1:]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banking77", type=Path, help="CSV file with a column `text`")
    parser.add_argument("cifar10", type=Path, help="folder with CIFAR-10's JPEG or PNG files at any depth")
    given = parser.parse_args()
    os.environ["CUDA_VISIBLE_DEVICES"] = ""
    print(f"{torch.get_num_threads()} threads, load {os.getloadavg()[0]:.1f}, torch {torch.__version__}\n")
    print("| encoder | input | records per second: median (range) |\n|---|---|---|")
    for name, inputs, count in CASES:
        with tempfile.TemporaryDirectory() as folder:
            os.environ[CACHE_VARIABLE] = str(Path(folder, "cache"))
            if inputs == "texts":
                path = write_texts(given.banking77, count, Path(folder))
            else:
                path = write_images(given.cifar10, count, Path(folder), as_photographs=inputs == "photographs")
            rates = [count / time_s for time_s in import_times_s(name, path)]
        print(f"| `{name}` | {inputs} | {statistics.median(rates):.1f} ({min(rates):.1f} to {max(rates):.1f}) |")


if __name__ == "__main__":
    main()
