"""The "calls" archives: a notebook's calls, written against 0.5.0, which `test_repeated_calls.py` repeats.

An archive has two testnets whose sites have label skew, `images/` and `tables/`, and `released.json` with each call's
task and predictions. Never adapt the calls or the model to a later version.
"""

import numpy as np
import torch
from torch import nn

import bflnode

WIDTH = 4
device = "cpu"


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.pool = nn.AvgPool2d(16)  # leaves four values
        self.layers = nn.Sequential(nn.Flatten(), nn.Linear(4, WIDTH), nn.Tanh(), nn.Linear(WIDTH, 3))

    def forward(self, images):
        return self.layers(self.pool(images.to(device)))

    def summary(self):
        return f"{WIDTH} hidden units"


def smoothed_loss(outputs, targets):
    return nn.functional.cross_entropy(outputs, targets, label_smoothing=0.1)


CALLS = {
    "images": {
        "default": lambda node: node.train(rounds=1),
        "named": lambda node: node.train("linear", name="named", rounds=1),
        "tuned": lambda node: node.train("linear", name="tuned", rounds=1, learning_rate=0.01, momentum=0.5, seed=2),
        "own": lambda node: node.train(Network, rounds=1, learning_rate=0.05),
        "own loss": lambda node: node.train(Network, loss=smoothed_loss, name="own-loss", rounds=1),
    },
    "tables": {
        "private": lambda node: node.train(outcome="state", rounds=2),
        "exact": lambda node: node.train(outcome="state", name="exact", epsilon=0, rounds=1),
        "regression": lambda node: node.study("trial").linear("pulse ~ age"),
        "plan": lambda node: (
            node.study("trial")
            .plan("paper")
            .describe(["state"], name="baseline")
            .linear("pulse ~ age", name="pulse")
            .publish()
        ),
    },
}
"""By testnet and label."""


def images(count, rates, seed):
    """Noisy images of 32 by 32 pixels, each class with its own bright quarter."""
    generator = np.random.default_rng(seed)
    labels = generator.choice(3, count, p=rates)
    quarters = generator.normal(110 + 25 * np.eye(4)[labels], 20).clip(0, 255).astype(np.uint8)
    return quarters.reshape(-1, 1, 2, 2).repeat(16, 2).repeat(16, 3), labels


INPUTS = {
    "images": torch.from_numpy(images(12, [1 / 3] * 3, 9)[0] / np.float32(255)),
    "tables": torch.linspace(-1, 1, 24).reshape(12, 1, 1, 2),
}


def findings(task, network, scratch):
    """A task's id, with the estimates of an analysis or the outputs of each way to a trained model."""
    results = task.wait(240)
    if not hasattr(results, "model"):
        fit = results["pulse"] if task.name == "paper" else results
        return {"id": task.id, "outputs": {"estimates": list(fit.params.to_dict().values())}}
    file = results.save(scratch / f"{task.id}.safetensors")
    models = {
        "global": results.model(),
        "personalised": results.model(results.accuracy().records[0]["site"]),
        "saved": bflnode.load_model(file, recipe=task.code),
    }
    file.unlink()
    with torch.no_grad():
        outputs = {name: model(INPUTS[network]).softmax(1).flatten().tolist() for name, model in models.items()}
    return {"id": task.id, "outputs": outputs}
