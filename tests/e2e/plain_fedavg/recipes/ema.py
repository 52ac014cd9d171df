"""Predicts with an exponential moving average of its weights, which training updates without gradients."""

import copy

from site_samples import FEATURES, VALUES, pairs, perceptron
from torch import nn

SEND_FROZEN = ["average"]

load_data = pairs(FEATURES, VALUES)


class Averaged(nn.Module):
    def __init__(self):
        super().__init__()
        self.online = perceptron()
        self.average = copy.deepcopy(self.online).requires_grad_(False)

    def forward(self, inputs):
        return self.online(inputs) if self.training else self.average(inputs)


def build_model():
    return Averaged()


def step(model, batch):
    if model.training:
        for average, online in zip(model.average.parameters(), model.online.parameters(), strict=True):
            average.lerp_(online.detach(), 0.1)
    return nn.functional.mse_loss(model(batch[0]), batch[1])
