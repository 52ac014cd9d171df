"""Stays close to a frozen copy of its initial weights, like a policy to its reference model."""

import copy

from site_samples import FEATURES, VALUES, pairs, perceptron
from torch import nn

load_data = pairs(FEATURES, VALUES)


class Anchored(nn.Module):
    def __init__(self):
        super().__init__()
        self.trained = perceptron()
        self.anchor = copy.deepcopy(nn.Sequential(*self.trained)).requires_grad_(False)

    def forward(self, inputs):
        return self.trained(inputs)


def build_model():
    return Anchored()


def step(model, batch):
    outputs = model(batch[0])
    return nn.functional.mse_loss(outputs, batch[1]) + nn.functional.mse_loss(outputs, model.anchor(batch[0]))
