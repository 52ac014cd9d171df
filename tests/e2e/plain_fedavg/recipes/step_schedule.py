"""AdamW with a one-cycle schedule, which changes the rate and the momentum after each batch."""

import torch
from site_samples import FEATURES, VALUES, pairs, perceptron

load_data = pairs(FEATURES, VALUES)
loss = torch.nn.MSELoss()


def build_model():
    return perceptron()


def optimiser(parameters, config):
    adamw = torch.optim.AdamW(parameters, config.learning_rate)
    return adamw, torch.optim.lr_scheduler.OneCycleLR(adamw, config.learning_rate, config.total_steps)
