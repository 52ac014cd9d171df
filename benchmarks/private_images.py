"""Measure membership inference against image models, and the accuracy that differential privacy costs.

    python -m benchmarks.private_images IMAGES MODEL

IMAGES has a folder of images for each class; MODEL is a published ResNet-18 as a safetensors file. Five clients have
400 training and 200 test images each, drawn anew for each repetition, and train for 15 rounds. One client is attacked
as in `benchmarks.privacy`.

The recorded runs use CIFAR-10 as JPEG, timm's `resnet18.a1_in1k` and `--edition 3` (delta 0.0014). Beyond the figures
in docs/results.md: epsilon 8 gives an accuracy of .599 ± .014 and an attack success rate of 76 %. A `cnn` from scratch
without noise reaches .400 ± .016.

Small greyscale images need no pretrained weights. In examples/experiments/private-images.toml (digits, three seeds,
edition 3), logistic regression at epsilon 2 has a RECEIVED of .929 ± .008 and a GLOBAL of .864 ± .026. The local-only
baseline has .945 ± .001 and .634 ± .086.
"""

from dataclasses import replace
from pathlib import Path
from time import process_time

import click
import numpy as np
from PIL import Image

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import repeatable_torch, representations
from bflnode.fl.models.pretrained import adopted

from .privacy import PRIVATE, PRIVATE_SHADOWS, Way, learnt, most_right, show

CLIENTS, TRAINED, TESTED = 5, 400, 200
"""How many, and of how many images each."""

SEEN = 128
"""Pixels of a side to which images are scaled for ResNet-18; it was trained on larger ones."""

SMALL = 32
"""The same for models that learn to see here."""

ORDINARY_SHADOWS = 3000
"""Of one client, where training is ordinary: a minute."""

STEP = replace(PRIVATE, learning_rate=1.0)
"""What orders of images have with `epsilon`."""


def read_images(folder: Path, side: int) -> LabelledData:
    """As many of each class as clients need."""
    classes = sorted(path.name for path in folder.iterdir())
    count = CLIENTS * (TRAINED + TESTED) // len(classes)
    files = [(label, path) for label, name in enumerate(classes) for path in sorted((folder / name).iterdir())[:count]]
    images = [
        np.asarray(Image.open(path).convert("RGB").resize((side, side), Image.Resampling.BICUBIC)) for _, path in files
    ]
    return LabelledData(
        np.ascontiguousarray(np.stack(images).transpose(0, 3, 1, 2)),
        np.array([label for label, _ in files]),
        tuple(classes),
    )


def seen(images: LabelledData, published: Path) -> LabelledData:
    """What a published model makes of images: all that is learnt from with `epsilon`."""
    chosen = architecture(f"resnet18/3x{SEEN}x{SEEN}/{images.classes}")
    start = adopted(published.read_bytes(), chosen)
    assert start is not None, "a published ResNet-18"
    with repeatable_torch(1):
        codes = representations(chosen.load(start), images.inputs)
    return replace(images, inputs=codes.reshape(len(codes), 1, 1, -1))


def clients_of(data: LabelledData, seed: int) -> list[Shard]:
    parts = np.random.default_rng(seed).permutation(len(data)).reshape(CLIENTS, TRAINED + TESTED)
    return [Shard(data.take(part[:TRAINED]), data.take(part[TRAINED:])) for part in parts]


@click.command()
@click.argument("images", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("model", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--repetitions", default=3, show_default=True, help="In the first one a client is attacked.")
@click.option("--edition", default=4, show_default=True, help="Consensus edition whose noise and delta are used.")
def main(images: Path, model: Path, repetitions: int, edition: int) -> None:
    """Print the table of photographs in docs/results.md."""
    started, small = process_time(), read_images(images, SMALL)
    codes = seen(read_images(images, SEEN), model)
    click.echo(f"Delta is {Way('linear', None, edition).delta(TRAINED):.2g}.\n")
    click.echo("| | accuracy | log loss | right in 100 cases | most exposed tenth | at most |")
    click.echo("|---|---|---|---|---|---|")
    ways = [(codes, "resnet18", Way("linear", epsilon, edition)) for epsilon in (8, 2, 1, None)]
    for data, name, way in (*ways, (small, "linear", Way("linear", 2, edition)), (small, "cnn", Way("cnn", None))):
        shadows = 0 if data is small else ORDINARY_SHADOWS if way.epsilon is None else PRIVATE_SHADOWS
        found = [
            learnt(way, clients_of(data, seed), seed, 0 if seed else shadows, private=STEP, attacked=1)
            for seed in range(repetitions)
        ]
        show(way.name.replace(way.kind, name), found, most_right(way, TRAINED))
    click.echo(f"\n{process_time() - started:.0f} s of a processor")


if __name__ == "__main__":
    main()
