"""SGD with momentum and weight decay, and a cosine schedule over the task's epochs."""

import torch
from site_samples import FEATURES, VALUES, pairs, perceptron

load_data = pairs(FEATURES, VALUES)
loss = torch.nn.MSELoss()


def build_model():
    return perceptron()


def optimiser(parameters, config):
    descent = torch.optim.SGD(parameters, config.learning_rate, momentum=0.9, weight_decay=0.01)
    return descent, torch.optim.lr_scheduler.CosineAnnealingLR(descent, config.total_epochs)
