"""A classifier for the 8x8 digits with 125 million parameters, 500 MB."""

from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.utils.data import TensorDataset

WIDTH = 11_145


def build_model() -> nn.Module:
    layers = nn.Linear(64, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH), nn.ReLU(), nn.Linear(WIDTH, 10)
    return nn.Sequential(nn.Flatten(), *layers)


def load_data(path: Path, split: str) -> TensorDataset:
    with np.load(path) as arrays:
        x, y = torch.from_numpy(arrays[f"x_{split}"]), torch.from_numpy(arrays[f"y_{split}"])
    return TensorDataset(x / 255 if x.dtype == torch.uint8 else x.float(), y)


def train(model: nn.Module, data: TensorDataset, config: Any) -> None:
    x, y = data.tensors
    optimiser = torch.optim.SGD(model.parameters(), lr=0.05)
    for _ in range(config.epochs):
        nn.functional.cross_entropy(model(x.to(config.device)), y.to(config.device)).backward()
        optimiser.step()
        optimiser.zero_grad()


def evaluate(model: nn.Module, data: TensorDataset, config: Any) -> dict[str, float]:
    x, y = data.tensors
    logits = model(x.to(config.device)).cpu()
    accuracy = (logits.argmax(dim=1) == y).float().mean().item()
    return {"loss": nn.functional.cross_entropy(logits, y).item(), "accuracy": accuracy}
