"""The "models" archive: a notebook's saved image models, with their code, inputs and predictions, but no homes.

Both sites have uint8 RGB images with string labels and opposite label skew, so a site's personalised model differs from
the global one.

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

import numpy as np
import torch

import bflnode

CLASSES = ["bird", "cat", "dog"]

TASKS = ("builtin", "classifier", "loss", "loop", "softmax", "unnamed")

KINDS = ("result", "global", "personalised", "local-only")
"""The task's result, and north's three models. North's global model has its class rates."""


def draw_images(seed, count, rates):
    """Noisy images (count, 3, 4, 6) in which a class brightens the left half of its channel, and their labels."""
    generator = np.random.default_rng([10, seed])
    labels = generator.choice(3, count, p=rates)
    means = 100 + 40 * np.eye(3)[labels][:, :, None, None] * (np.arange(6) < 3)
    return generator.normal(means, 45, (count, 3, 4, 6)).clip(0, 255).astype(np.uint8), np.array(CLASSES)[labels]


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
