"""A NumPy-only recipe that starts in a fraction of a second: softmax regression on a dataset's .npz."""

import textwrap
from pathlib import Path

from bflnode.fl.data.manifest import RecipeSpec
from bflnode.fl.recipes.folder import recipe_digest, recipe_name
from bflnode.fl.recipes.installation import Installation
from bflnode.fl.tensors.weights import DType, TensorSpec

SOURCE = """
import os
import time

import numpy as np


def build_model():
    return dict(weight=np.random.normal(0, 0.01, ({features}, {classes})), bias=np.zeros({classes}))


def load_data(path, split):
    arrays = np.load(path / "data.npz" if path.is_dir() else path)
    return arrays["x_" + split].reshape(-1, {features}), arrays["y_" + split]


def probabilities(model, x):
    logits = x @ model["weight"] + model["bias"]
    odds = np.exp(logits - logits.max(axis=1, keepdims=True))
    return odds / odds.sum(axis=1, keepdims=True)


def train(model, data, config):
    x, y = data
    for _ in range(10 * config.epochs):
        error = (probabilities(model, x) - np.eye({classes})[y]) / len(y)
        model["weight"] -= 0.5 * x.T @ error
        model["bias"] -= 0.5 * error.sum(axis=0)
{in_train}


def evaluate(model, data, config):
    x, y = data
    found = probabilities(model, x)
    right = found[np.arange(len(y)), y]
    metrics = dict(loss=-np.log(right + 1e-12).mean(), error_rate=(found.argmax(axis=1) != y).mean())
{in_evaluate}
    return metrics
"""


def tiny_recipe(folder: Path, *, features=64, classes=10, in_train="", in_evaluate="") -> Path:
    """Write the recipe; the defaults fit the digits. A folder dataset needs a data.npz.

    `in_train` and `in_evaluate` are statements for the end of those functions.
    """
    folder.mkdir(parents=True, exist_ok=True)
    endings = {"in_train": textwrap.indent(in_train, "    "), "in_evaluate": textwrap.indent(in_evaluate, "    ")}
    (folder / "recipe.py").write_text(SOURCE.format(features=features, classes=classes, **endings))
    return folder


def tiny_spec(folder: Path, *, features=64, classes=10) -> RecipeSpec:
    """Its description, without running it."""
    tensors = (TensorSpec("weight", DType.F32, (features, classes)), TensorSpec("bias", DType.F32, (classes,)))
    return RecipeSpec(name=recipe_name(folder), digest=recipe_digest(folder), tensors=tensors)


def installed(folder: Path, python="") -> Installation:
    """An installation without a home; state and log are beside the folder."""
    return Installation(str(folder), recipe_digest(folder), python, f"{folder}.state", f"{folder}.log")


def write_files(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(textwrap.dedent(text))
    return folder
