"""The recipe that `bflnode recipe new` writes."""

TEMPLATE = '''\
"""A bflnode recipe. It classifies the built-in 8x8 digits: replace the model and the data with yours."""

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


def build_model():
    """Any torch.nn.Module. bflnode loads the global weights into it and moves it to config.device."""
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))


def load_data(path, split):
    """The "train" or "test" samples. The path is a dataset's .npz, or the folder that the site registered."""
    with np.load(path) as arrays:
        x, y = torch.from_numpy(arrays[f"x_{split}"]), torch.from_numpy(arrays[f"y_{split}"])
    return TensorDataset(x / 255 if x.dtype == torch.uint8 else x.float(), y)


def train(model, data, config):
    """One round of local training, in place."""
    optimiser = torch.optim.Adam(model.parameters(), lr=config.learning_rate)
    for _ in range(config.epochs):
        for x, y in DataLoader(data, batch_size=config.batch_size, shuffle=True):
            optimiser.zero_grad()
            nn.functional.cross_entropy(model(x.to(config.device)), y.to(config.device)).backward()
            optimiser.step()


def evaluate(model, data, config):
    """Metrics by name. "loss" is required."""
    loss = correct = 0
    for x, y in DataLoader(data, batch_size=config.batch_size):
        logits = model(x.to(config.device)).cpu()
        loss += nn.functional.cross_entropy(logits, y, reduction="sum").item()
        correct += (logits.argmax(dim=1) == y).sum().item()
    return {"loss": loss / len(data), "accuracy": correct / len(data)}
'''

SHORT_TEMPLATE = '''\
"""A bflnode recipe. bflnode trains this model; it classifies the built-in 8x8 digits, so replace it with yours."""

from torch import nn


def build_model():
    """Any torch.nn.Module whose logits come from a Linear. Inputs are (batch, channels, height, width)."""
    return nn.Sequential(nn.Conv2d(1, 16, 3, padding=1), nn.ReLU(), nn.Flatten(), nn.Linear(16 * 8 * 8, 10))


# To read your own files, define load_data(path, split), which returns a Dataset of (input, label).
# For segmentation or regression, define loss(outputs, targets).
'''
