"""Makes the "models" archive: a notebook's saved image models, with their code, inputs and predictions, but no homes.

`freeze.py` runs this with the packages and tests of the version to be frozen. Both sites have uint8 RGB images with
string labels and opposite label skew, so a site's personalised model differs from the global one.

    task        model
    builtin     the built-in `mlp`
    classifier  an own module with BatchNorm, dropout and a frozen layer, which the file omits
    loss        the same module with an own `loss`
    loop        the same module with `classes`, and an own `train` that divides the pixels by 255
    softmax     an own `train` for a module that scales the pixels itself, and ends in a softmax
    unnamed     like "loop", but without `classes`, so its outputs are no class scores

Each task's folder has a file per kind of model, and any recipe in `code/`. `inputs/` has the same new images as PNG
files and as arrays. `released.json` has, for each file, the result of every call that the release accepted.
"""

import json
import shutil
import sys
from pathlib import Path

import numpy as np
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader

import bflnode
from bflnode.studies import start_testnet
from tests.fork_server import forking
from tests.ready_python import RECIPE_IMPORTS, starting_at_once

CLASSES = ["bird", "cat", "dog"]

TASKS = ("builtin", "classifier", "loss", "loop", "softmax", "unnamed")

KINDS = ("result", "global", "personalised", "local-only")
"""The task's result, and north's three models. North's global model has its class rates."""

ATTRIBUTES = ("id", "class_names", "classes_", "input_shape")

METHODS = ("__call__", "predict", "predict_classes", "predict_labels", "predict_proba", "outputs", "read")


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.frozen = nn.Conv2d(3, 6, 1).requires_grad_(False)
        self.features = nn.Sequential(nn.Conv2d(6, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Dropout(0.2))
        self.head = nn.Linear(32, 3)

    def forward(self, images):
        return self.head(self.features(self.frozen(images)))


class WithSoftmax(nn.Module):
    def __init__(self):
        super().__init__()
        self.head = nn.Linear(72, 3)

    def forward(self, pixels):
        return self.head(pixels.flatten(1) / 255 - 0.4).softmax(1)


def smoothed_loss(outputs, targets):
    return nn.functional.cross_entropy(outputs, targets, label_smoothing=0.1)


def loss_of(model, images, labels):
    if hasattr(model, "frozen"):
        return nn.functional.cross_entropy(model(images / 255), labels)
    return nn.functional.nll_loss(model(images).log(), labels)


def one_round(model, data, config):
    optimiser = torch.optim.Adam([one for one in model.parameters() if one.requires_grad], lr=0.01)
    for _ in range(5):
        for images, labels in DataLoader(data, batch_size=32, shuffle=True):
            optimiser.zero_grad()
            loss_of(model, images, labels).backward()
            optimiser.step()


def scores(model, data, config):
    [(images, labels)] = DataLoader(data, batch_size=len(data))
    return {"loss": loss_of(model, images, labels).item()}


def draw_images(seed, count, rates):
    """Noisy images (count, 3, 4, 6) in which a class brightens the left half of its channel, and their labels."""
    generator = np.random.default_rng([10, seed])
    labels = generator.choice(3, count, p=rates)
    means = 100 + 40 * np.eye(3)[labels][:, :, None, None] * (np.arange(6) < 3)
    return generator.normal(means, 45, (count, 3, 4, 6)).clip(0, 255).astype(np.uint8), np.array(CLASSES)[labels]


def save_inputs(folder):
    """Write the images to predict on."""
    images, _ = draw_images(2, 8, None)
    (folder / "images").mkdir(parents=True)
    for index, image in enumerate(images):
        Image.fromarray(image.transpose(1, 2, 0)).save(folder / "images" / f"{index}.png")
    np.savez(folder / "uint8.npz", inputs=images)
    np.savez(folder / "float.npz", inputs=images / np.float32(255))


def input_forms(folder):
    """The archive's images in each form that a program may give them."""
    forms = {"folder": folder / "images", "paths": sorted(folder.glob("images/*")), "path": f"{folder}/images/0.png"}
    for name in ("uint8", "float"):
        array = np.load(folder / f"{name}.npz")["inputs"]
        forms |= {f"{name} npz": folder / f"{name}.npz", f"{name} array": array, f"{name} tensor": torch.tensor(array)}
    return forms


def load_saved(folder, task, kind):
    """One of the archive's models."""
    code = folder / task / "code"
    return bflnode.load_model(folder / task / f"{kind}.safetensors", recipe=code if code.exists() else None)


def observe(model, call, forms):
    """The JSON value of an attribute, or of a call such as "predict: float tensor", with the name of its type."""
    name, _, form = call.partition(": ")
    value = getattr(model, name)(forms[form]) if form else getattr(model, name)
    if not isinstance(value, torch.Tensor | np.ndarray):
        return {"type": type(value).__name__, "value": list(value) if isinstance(value, tuple) else value}
    return {"type": f"{type(value).__name__} of {value.dtype}", "value": value.tolist()}


def accepted_calls(model, forms):
    """Observe everything that this version does not refuse."""
    found = {}
    for call in (*ATTRIBUTES, *(f"{method}: {form}" for method in METHODS for form in forms)):
        try:
            found[call] = observe(model, call, forms)
        except (AttributeError, TypeError, ValueError, RuntimeError):
            continue
    return found


def train(folder):
    """Run the tasks, and save their models and code."""
    sites = {"north": draw_images(0, 200, (0.6, 0.3, 0.1)), "south": draw_images(1, 200, (0.1, 0.3, 0.6))}
    calls = {
        "builtin": ("mlp", {}),
        "classifier": (Network, {"learning_rate": 0.01}),
        "loss": (Network, {"learning_rate": 0.01, "loss": smoothed_loss}),
        "loop": (Network, {"train": one_round, "evaluate": scores, "classes": CLASSES}),
        "softmax": (WithSoftmax, {"train": one_round, "evaluate": scores, "classes": CLASSES}),
        "unnamed": (Network, {"train": one_round, "evaluate": scores}),
    }
    with forking(), starting_at_once(*RECIPE_IMPORTS), start_testnet(sites=sites, seed=1) as net:
        for name, (model, settings) in calls.items():
            task = net.train(model, name=name, rounds=2, **settings)
            results = task.wait()
            (folder / name).mkdir()
            results.save(folder / name / "result.safetensors")
            for kind in KINDS[1:]:
                results.save(folder / name / f"{kind}.safetensors", "north", which=kind)
            if name != "builtin":
                shutil.copytree(task.code, folder / name / "code")


def main(folder):
    """Make the archive's contents in a new folder."""
    save_inputs(folder / "inputs")
    train(folder)
    forms = input_forms(folder / "inputs")
    recorded = {task: {kind: accepted_calls(load_saved(folder, task, kind), forms) for kind in KINDS} for task in TASKS}
    (folder / "released.json").write_text(json.dumps(recorded))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
