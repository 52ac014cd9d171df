"""Regression. A site's folder has train.csv and test.csv: a header, ten standardised inputs, then the target."""

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


def build_model():
    return nn.Sequential(nn.Linear(10, 16), nn.Tanh(), nn.Linear(16, 1), nn.Flatten(0))


def load_data(path, split):
    if path.is_dir():
        rows = np.loadtxt(path / f"{split}.csv", delimiter=",", skiprows=1, ndmin=2)
        x, y = rows[:, :-1], rows[:, -1]
    else:  # the validation set of a task with Shapley pay
        with np.load(path) as arrays:
            x, y = arrays[f"x_{split}"], arrays[f"y_{split}"]
    return TensorDataset(torch.tensor(x).float(), torch.tensor(y).float())


def train(model, data, config):
    optimiser = torch.optim.SGD(model.parameters(), lr=config.learning_rate, momentum=0.9)
    for _ in range(config.epochs):
        for x, y in DataLoader(data, batch_size=config.batch_size, shuffle=True):
            optimiser.zero_grad()
            nn.functional.mse_loss(model(x.to(config.device)), y.to(config.device)).backward()
            optimiser.step()


def evaluate(model, data, config):
    x, y = data.tensors
    errors = model(x.to(config.device)).cpu() - y
    return {"loss": errors.square().mean(), "mae": errors.abs().mean()}
