"""A notebook program written against 0.5.0: `python released_program_6.py FOLDER` prints its findings as JSON.

Its arrays are uint8 of shape (n, 8, 8). The network works only because 0.5.0 adds a channel axis and divides by 255.
Never adapt this file to a later version.
"""

import json
import sys
from pathlib import Path

import numpy as np
import torch
from sklearn.datasets import load_digits
from torch import nn

import bflnode
from bflnode.studies import start_testnet


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.convolution = nn.Conv2d(1, 4, 3)
        self.head = nn.Linear(144, 10)

    def forward(self, images):
        return self.head(self.convolution(images).relu().flatten(1))


def main(folder):
    digits = load_digits()
    images, labels = (digits.images * 15).astype(np.uint8), digits.target
    unseen = torch.from_numpy(images[600:900, None] / np.float32(255))

    def accuracy(model):
        with torch.no_grad():
            return float((model(unseen).argmax(1).numpy() == labels[600:900]).mean())

    with start_testnet((images[:600], labels[:600]), sites=2, alpha=100, seed=1, directory=folder / "net") as net:
        task = net.train(Network, name="digits", rounds=3, learning_rate=0.02)
        results = task.wait()
    tables = {name: getattr(results, name)().records for name in ("accuracy", "history", "clusters", "pay")}
    copy = Network()
    copy.load_state_dict(results.model().classifier.state_dict())
    models = {
        "global": results.model(),
        "personalised": results.model(tables["accuracy"][0]["site"]),
        "saved": bflnode.load_model(results.save(folder / "model.safetensors"), recipe=task.code),
        "copied": copy,
    }
    print(json.dumps({"tables": tables, "accuracy": {name: accuracy(model) for name, model in models.items()}}))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
