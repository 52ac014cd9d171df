"""The CPU time of `predict_labels` on a folder of JPEG files, beside plain PyTorch with the same transform and model.

python -m benchmarks.prediction FOLDER [--images 2000] [--repeats 7] [--resize 36 --crop 32]

FOLDER has one subfolder of images for each class. A testnet trains a small CNN on some of them, so that its saved file
has a recorded transform. Both sides then predict the same files in turns, on one thread, and must give the same labels.
"""

import argparse
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import torch
from torch import nn
from torch.utils.data import DataLoader, Subset
from torchvision import datasets, transforms

import bflnode
from bflnode.studies import start_testnet

TRAINING_IMAGES = 500
"""Enough for a model whose labels vary."""

BATCH_SIZE = 64
"""The batch size of plain PyTorch's loader."""


def small_cnn(classes: int) -> nn.Module:
    """Cheap beside decoding and resizing, so that any overhead of bflnode shows."""
    layers = nn.Conv2d(3, 6, 5), nn.ReLU(), nn.MaxPool2d(2), nn.Conv2d(6, 16, 5), nn.ReLU(), nn.AdaptiveMaxPool2d(5)
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(400, classes))


def copy_images(source: Path, target: Path, count: int) -> None:
    """Copy that many JPEG files, spread evenly over the sorted paths."""
    paths = sorted(path for path in source.glob("*/*") if path.suffix.lower() in (".jpg", ".jpeg"))
    if len(paths) < count:
        raise SystemExit(f"the class folders of {source} have {len(paths)} JPEG files: give more, or lower --images")
    for path in (paths[index * len(paths) // count] for index in range(count)):
        (target / path.parent.name).mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target / path.parent.name)


def train(images: datasets.ImageFolder, folder: Path) -> tuple[Path, Path | None]:
    """The saved global model, and the folder of its code."""
    part = Subset(images, range(0, len(images), max(1, len(images) // TRAINING_IMAGES)))
    classes, config = len(images.classes), {"training": {"control": False}}
    with start_testnet(part, sites=2, alpha=0, seed=1, config=config, directory=folder / "net") as net:
        task = net.train(lambda: small_cnn(classes), rounds=1, epochs=5, batch_size=16)
        return task.wait().save(folder / "model.safetensors"), task.code


def plain_labels(model: nn.Module, folder: Path, transform: transforms.Compose) -> list[str]:
    images = datasets.ImageFolder(folder, transform)
    with torch.inference_mode():
        indices = torch.cat([model(batch).argmax(1) for batch, _ in DataLoader(images, BATCH_SIZE)])
    return [images.classes[index] for index in indices.tolist()]


def cpu_seconds(sides: dict[str, Callable[[], list[str]]], repeats: int) -> dict[str, list[float]]:
    """Each side's times. The order alternates, and a first turn warms the caches."""
    seconds: dict[str, list[float]] = {name: [] for name in sides}
    for turn in range(repeats + 1):
        labels = []
        for name in sorted(sides, reverse=turn % 2 == 1):
            start = time.process_time()
            labels.append(sides[name]())
            seconds[name].append(time.process_time() - start)
        assert labels[0] == labels[1], "the labels differ"
        assert len(set(labels[0])) > 1, "a constant model cannot show a wrong transform"
    return {name: times[1:] for name, times in seconds.items()}


def spread(values: list[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--images", type=int, default=2000)
    parser.add_argument("--repeats", type=int, default=7)
    parser.add_argument("--resize", type=int, default=36, help="the shorter side after resizing")
    parser.add_argument("--crop", type=int, default=32, help="the side of the centre crop")
    options = parser.parse_args()
    torch.set_num_threads(1)
    steps = transforms.Resize(options.resize), transforms.CenterCrop(options.crop), transforms.ToTensor()
    transform = transforms.Compose([*steps, transforms.Normalize((0.49, 0.48, 0.45), (0.25, 0.24, 0.26))])
    with TemporaryDirectory() as scratch:
        copy_images(options.folder, folder := Path(scratch, "images"), options.images)
        file, code = train(datasets.ImageFolder(folder, transform), Path(scratch))
        model = bflnode.load_model(file, recipe=code, class_rates="equal")
        plain = small_cnn(len(model.class_names)).eval()
        plain.load_state_dict(model.classifier.state_dict())
        sides = {
            "bflnode": lambda: list(map(str, model.predict_labels(folder))),
            "plain PyTorch": lambda: plain_labels(plain, folder, transform),
        }
        seconds = cpu_seconds(sides, options.repeats)
    print(f"{options.images} images with equal labels; median (range) of {options.repeats} repeats")
    for name, times in seconds.items():
        print(f"{name}: {spread(times)} CPU s")
    print(f"ratio: {spread([ours / theirs for ours, theirs in zip(*seconds.values(), strict=True)])}")


if __name__ == "__main__":
    main()
