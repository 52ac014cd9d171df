"""An NVFlare client script. Its data is an .npz with x_train, y_train, x_test and y_test."""

import argparse
import os

import numpy as np
import nvflare.client as flare


def load(path, split):
    with np.load(path) as arrays:
        images, labels = arrays[f"x_{split}"], arrays[f"y_{split}"].astype(int)
    return np.column_stack([images.reshape(len(images), -1), np.ones(len(images))]), labels


def probabilities(weights, inputs):
    logits = inputs @ weights
    odds = np.exp(logits - logits.max(axis=1, keepdims=True))
    return odds / odds.sum(axis=1, keepdims=True)


parser = argparse.ArgumentParser()
parser.add_argument("--data", default=os.environ.get("RECIPE_DATA"))
parser.add_argument("--steps", type=int, default=10)
args = parser.parse_args()
(x, y), (x_test, y_test) = load(args.data, "train"), load(args.data, "test")

flare.init()
while flare.is_running():
    weights = flare.receive().params["numpy_key"]
    found = probabilities(weights, x_test)
    metrics = {
        "loss": -np.log(found[np.arange(len(y_test)), y_test] + 1e-12).mean(),
        "accuracy": (found.argmax(axis=1) == y_test).mean(),
    }
    if flare.is_evaluate():
        flare.send(flare.FLModel(metrics={**metrics, "num_examples": len(y_test)}))
        continue
    for _ in range(args.steps):
        weights = weights - 0.5 * x.T @ (probabilities(weights, x) - np.eye(10)[y]) / len(y)
    flare.send(flare.FLModel(params={"numpy_key": weights}, metrics=metrics, meta={"NUM_STEPS_CURRENT_ROUND": len(y)}))
