"""How the data came in, and the kind of model. Each kind states its true preprocessing, and one that skips a step."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torchvision import datasets, transforms

from tests.e2e.saved_models import plain
from tests.e2e.saved_models import user_code as code
from tests.e2e.saved_models.samples import CLASSES, SITE, SITES, save_images, save_tables, save_texts, save_vectors


@dataclass(frozen=True)
class Kind:
    """`site_data(name)` is an entry of `start_testnet(sites=...)`, and `settings` are the arguments of `train`.

    `prepare` and `skip` map the raw test inputs to the input of `logits(weights, inputs)`.
    """

    save_data: Callable[[], None]
    site_data: Callable[[str], Any] | None
    settings: dict[str, Any]
    prepare: Callable[[Any], torch.Tensor]
    skip: Callable[[Any], torch.Tensor]
    logits: Callable[[Any, torch.Tensor], torch.Tensor]
    encoder: str = ""
    sites: tuple[str, ...] = tuple(SITES)

    @property
    def has_code(self):
        return callable(self.settings.get("model"))


def splits(read):
    return lambda site: (read(Path(site, "train")), read(Path(site, "test")))


def image_folders(transform):
    return splits(lambda folder: datasets.ImageFolder(folder, transform))


def recipe_folder(site):
    return f"folder:{Path(site).absolute()}"


def arrays(path):
    found = np.load(path.with_suffix(".npz"))
    return found["x"], found["y"]


def hugging_face(folder):
    from datasets import Dataset, Image

    paths = sorted(folder.rglob("*.jpg"))
    rows = Dataset.from_dict({"image": list(map(str, paths)), "label": [one.parent.name for one in paths]})
    rows = rows.cast_column("image", Image()).class_encode_column("label")
    return rows.with_transform(lambda batch: {"input": list(map(NORMALISE, batch["image"])), "label": batch["label"]})


def timm_transform():
    from timm.data import create_transform

    return create_transform(8, crop_pct=0.8, interpolation="bicubic", mean=(0.45, 0.5, 0.3), std=(0.1, 0.2, 0.25))


def own_transform(site):
    return code.normalising(0.1, 0.15) if site == SITE else NORMALISE


NORMALISE = code.normalising()
CROP = transforms.Compose(NORMALISE.transforms[:3])
LAMBDA = transforms.Compose([*CROP.transforms, transforms.Lambda(lambda image: 10 * image - 4)])

STEPS = {"rounds": 1, "epochs": 40, "batch_size": 24, "learning_rate": 0.05}
LINEAR = {"model": "linear", **STEPS}
PIXELS = {**LINEAR, "learning_rate": 0.003, "epochs": 100}
CNN = {"model": code.cnn, **STEPS}
LOOP = {**CNN, "classes": CLASSES, "train": code.train, "evaluate": code.evaluate, "batch_size": None}
TABLE = {"schema": "schema.toml", "epsilon": 0}


def images(site_data, settings, prepare, skip=plain.resized, **more):
    logits = plain.linear if isinstance(settings.get("model", ""), str) else plain.module(settings["model"])
    return Kind(save_images, site_data, settings, prepare, skip, logits, **more)


def untransformed(site_data, settings):
    """A linear model of pixels hardly depends on their scale, so its skipped step is the channel order."""
    return images(site_data, settings, plain.divided, plain.untransposed if settings is PIXELS else plain.pixels)


def transformed(transform, settings):
    return images(image_folders(transform), settings, plain.each(transform))


def loaded(settings):
    return images(recipe_folder, {**settings, "classes": CLASSES, "load_data": code.load_data}, plain.each(NORMALISE))


def table(settings, logits, **more):
    return Kind(save_tables, "{}.csv".format, settings, plain.standardised, plain.table_values, logits, **more)


KINDS = {
    "folder-built-in": untransformed(str, PIXELS),
    "folder-encoder": images(
        None, {}, plain.image_embeddings, partial(plain.image_embeddings, mean=[0.0], std=[1.0]), encoder="dinov2"
    ),
    "folder-classifier": untransformed(str, CNN),
    "folder-own-loss": untransformed(str, {**CNN, "loss": code.loss}),
    "folder-own-loop": untransformed(str, LOOP),
    "table-linear": table({"model": "linear", **TABLE, **STEPS}, plain.linear),
    "table-trees": table({"model": "trees", **TABLE, "depth": 2, "rounds": 3}, plain.trees, sites=(*SITES, "east")),
    "table-gam": table({"model": "gam", "schema": "schema.toml", "epsilon": 8}, plain.gam),
    "table-classifier": table({**CNN, "model": code.two_columns}, plain.module(code.two_columns)),
    "text-encoder": Kind(
        save_texts,
        None,
        {},
        plain.text_embeddings,
        partial(plain.text_embeddings, column="reply"),
        plain.linear,
        encoder="bert",
    ),
    "floats-built-in": Kind(
        save_vectors, splits(arrays), LINEAR, torch.tensor, lambda rows: torch.tensor(rows) / 255, plain.linear
    ),
    "floats-collate": Kind(
        save_vectors,
        splits(arrays),
        {**CNN, "model": code.three_features, "collate": code.collate},
        lambda rows: torch.tensor(rows) / 2 - 2,
        torch.tensor,
        plain.module(code.three_features),
    ),
    "timm-built-in": images(
        lambda site: image_folders(timm_transform())(site), LINEAR, lambda found: plain.each(timm_transform())(found)
    ),
    "transform-classifier": transformed(NORMALISE, CNN),
    "transform-own-loss": transformed(NORMALISE, {**CNN, "loss": code.loss}),
    "transform-own-loop": transformed(NORMALISE, LOOP),
    "site-differs": images(
        lambda site: image_folders(own_transform(site))(site),
        LINEAR,
        plain.each(own_transform(SITE)),
        plain.each(NORMALISE),
    ),
    "lambda-built-in": transformed(LAMBDA, LINEAR),
    "lambda-classifier": transformed(LAMBDA, CNN),
    "own-dataset-built-in": untransformed(splits(code.Photos), PIXELS),
    "own-dataset-classifier": untransformed(splits(code.Photos), CNN),
    "hugging-face": images(splits(hugging_face), {**CNN, "classes": CLASSES}, plain.each(NORMALISE)),
    "step": images(
        image_folders(CROP),
        {**CNN, "step": code.step},
        lambda found: (plain.each(CROP)(found) - 0.45) / 0.1,
        plain.each(CROP),
    ),
    "load-data": loaded(CNN),
    "load-data-own-loop": loaded(LOOP),
    "personal-layers": loaded({**LOOP, "get_weights": code.without_head}),
}
