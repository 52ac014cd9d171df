"""Numbered synthetic samples, and the log of the batches that a site draws. Every recipe gets a copy of this file.

A sample's first input value encodes its number, so a model can log its batches without any hook of bflnode.
"""

import json
import os
from pathlib import Path

import torch

SAMPLES = 64
"""In the training and test sets of all sites together."""

LOG_VARIABLE = "RECIPE_BATCH_LOG"

_generator = torch.Generator().manual_seed(7)
FEATURES = torch.randn(SAMPLES, 4, generator=_generator)
IMAGES = torch.rand(SAMPLES, 3, 16, 16, generator=_generator)
FEATURES[:, 0] = IMAGES[:, 0, 0, 0] = torch.arange(SAMPLES) / SAMPLES
VALUES = FEATURES[:, 1:2] * FEATURES[:, 2:3] + 2 * FEATURES[:, :1]
LABELS = (FEATURES[:, 1:] + torch.tensor([0.8, 0, -0.5])).argmax(1)
TOKENS = torch.randint(16, (SAMPLES, 6), generator=_generator)


def numbers(path, split):
    return json.loads((path / f"{split}.json").read_text())


def pairs(inputs, targets):
    """A `load_data` for these tensors of all samples."""
    return lambda path, split: [(inputs[number], targets[number]) for number in numbers(path, split)]


def log_batch(model, inputs):
    """Log a training step's forward pass, or one that only recalibrates the layers that are in training mode."""
    is_step = model.training and torch.is_grad_enabled()
    is_calibration = not model.training and any(layer.training for layer in model.modules())
    if (is_step or is_calibration) and LOG_VARIABLE in os.environ:
        batch = [round(one.flatten()[0].item() * SAMPLES) for one in inputs]
        with Path(os.environ[LOG_VARIABLE]).open("a") as log:
            log.write(json.dumps({"is_step": is_step, "batch": batch}) + "\n")


class Logged(torch.nn.Sequential):
    def forward(self, inputs):
        log_batch(self, inputs)
        return super().forward(inputs)


def perceptron(outputs=1):
    return Logged(torch.nn.Linear(4, 8), torch.nn.Tanh(), torch.nn.Linear(8, outputs))
