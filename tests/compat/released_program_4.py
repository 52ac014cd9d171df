"""A program written against the Python API of 0.3.0: `python released_program_4.py FOLDER`. It is not changed any more.

FOLDER is the unpacked "studies" archive. The program queries a home, predicts with exported models and trains a model
of its own. It prints its findings as JSON.
"""

import json
import sys
from pathlib import Path
from typing import Any

import numpy as np

import bflnode
from bflnode import datasets, methods, models
from bflnode.client import QuestionError, column, connect, metric

FOLDER = Path(sys.argv[1])


def query() -> dict[str, Any]:
    """Read results and payouts from a stopped home."""
    with connect(FOLDER / "north") as node:
        assert not node.is_running
        assert node.wait_for_round(2, "newton", timeout_s=1)["status"] == "settled"
        assert node.manifest("tickets")["content"] is not None
        try:
            node.round(99, "newton")
        except QuestionError:
            pass
        else:
            raise AssertionError("there is no round 99")
        recipe = node.task("recipe")["id"]
        journal = [entry for entry in node.journal() if entry["task"] == recipe]
        return {
            "ratios": {term["term"]: term["ratio"] for term in node.analysis("hazards")["coefficients"]},
            "members": len(node.decisions()["members"]),
            "paid_rounds": column(node.payouts(node.status()["account"], "masked"), "number").tolist(),
            "error_rates": metric(journal, "error_rate").tolist(),
        }


def predict(task: str, file: str) -> list[str]:
    """The classes that an exported model predicts for a file."""
    model = bflnode.load_model(FOLDER / "results" / f"{task}.described")
    return [model.class_names[index] for index in model(model.read(FOLDER / "sites" / file)).argmax(1)]


def train() -> float:
    """The accuracy of a model that is trained on a home's stored dataset."""
    shard = datasets.load_shard(FOLDER / "north" / "data" / "sets" / "points.npz")
    mlp = models.architecture("mlp/1x2x2/2")
    classifier = mlp.load(mlp.initial_weights(seed=0))
    methods.learn(classifier, shard.train, methods.TrainingConfig(epochs=100, learning_rate=0.02))
    model = models.load_model(mlp.dump(classifier), architecture=mlp.id)
    return float(np.mean(np.asarray(model.predict(model.read(FOLDER / "sites" / "inputs.npz"))) == np.arange(8) % 2))


if __name__ == "__main__":
    print(json.dumps({**query(), "patients": predict("newton", "north.csv"), "accuracy": train()}))
