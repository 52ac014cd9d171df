"""A notebook program written against 0.7.0: `python released_program_8.py FOLDER` prints its findings as JSON.

It runs its own training loop on each site's (train, test) pair, with a frozen layer, and uses each of a site's three
models. Never adapt this file to a later version.
"""

import json
import sys
from pathlib import Path

import numpy as np
import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader

import bflnode
from bflnode.studies import start_testnet


def build_model():
    return nn.Sequential(nn.Linear(64, 24), nn.LayerNorm(24).requires_grad_(False), nn.Tanh(), nn.Linear(24, 10))


def one_round(model, data, config):
    optimiser = torch.optim.Adam(model.parameters(), lr=config.learning_rate)
    for _ in range(config.epochs):
        for pixels, labels in DataLoader(data, batch_size=32, shuffle=True):
            optimiser.zero_grad()
            nn.functional.cross_entropy(model(pixels), labels).backward()
            optimiser.step()


def scores(model, data, config):
    [(pixels, labels)] = DataLoader(data, batch_size=len(data))
    logits = model(pixels)
    return {
        "loss": nn.functional.cross_entropy(logits, labels).item(),
        "accuracy": (logits.argmax(1) == labels).float().mean().item(),
    }


def main(folder):
    digits = load_digits()
    order = np.random.default_rng(8).permutation(len(digits.target))
    pixels, labels = (digits.data[order] / 16).astype(np.float32), digits.target[order]

    def part(start, count):
        return pixels[start : start + count], labels[start : start + count]

    def accuracy(model):
        with torch.no_grad():
            return float((model(torch.from_numpy(pixels[600:900])).argmax(1).numpy() == labels[600:900]).mean())

    sites = {"node0": (part(0, 240), part(240, 60)), "node1": (part(300, 240), part(540, 60))}
    with start_testnet(sites=sites, seed=1, directory=folder / "net") as net:
        task = net.train(build_model, name="loop", train=one_round, evaluate=scores, rounds=3, learning_rate=0.01)
        results = task.wait()
        tables = {name: getattr(results, name)().records for name in ("accuracy", "history", "clusters", "pay")}
    models = {
        "global": results.model(),
        **{kind: results.model("node0", which=kind) for kind in ("personalised", "local-only")},
        "saved": bflnode.load_model(results.save(folder / "model.safetensors"), recipe=task.code),
    }
    print(json.dumps({"tables": tables, "accuracy": {name: accuracy(model) for name, model in models.items()}}))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
