"""The two models, their training and their evaluation."""

from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

CLASSES = 10
BATCH_SIZE = 16
STATISTICS_MOMENTUM = 0.5
"""With the usual 0.1, the running statistics of batch normalisation would lag behind the few training steps."""

LEARNING_RATES = {"cnn": 0.05, "resnet18": 0.01}

Samples = tuple[Tensor, Tensor]


class ResidualBlock(nn.Module):
    """The basic block of He et al. 2016, with a projection where the shape changes."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        stride = outputs // inputs
        self.body = nn.Sequential(*_normalised(inputs, outputs, 3, stride), nn.ReLU(), *_normalised(outputs, outputs))
        self.shortcut = nn.Sequential(*(_normalised(inputs, outputs, 1, stride) if stride > 1 else ()))

    def forward(self, images: Tensor) -> Tensor:
        return (self.body(images) + self.shortcut(images)).relu()


def _normalised(inputs: int, outputs: int, kernel: int = 3, stride: int = 1) -> tuple[nn.Module, nn.Module]:
    convolution = nn.Conv2d(inputs, outputs, kernel, stride, kernel // 2, bias=False)
    return convolution, nn.BatchNorm2d(outputs, momentum=STATISTICS_MOMENTUM)


def build(name: str) -> nn.Module:
    if name == "cnn":
        features = (*_normalised(1, 16), nn.ReLU(), *_normalised(16, 32), nn.ReLU(), nn.MaxPool2d(2))
        return nn.Sequential(*features, nn.Flatten(), nn.Linear(32 * 4 * 4, CLASSES))
    widths = (64, 64, 128, 128, 256, 256, 512, 512)
    stem = (*_normalised(1, 64, 7, 2), nn.ReLU(), nn.MaxPool2d(3, 2, 1))
    blocks = map(ResidualBlock, (64, *widths), widths)
    return nn.Sequential(*stem, *blocks, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, CLASSES))


class Named(nn.Sequential):
    """A model that NVFlare's server can build from its class and arguments, always with the same weights."""

    def __init__(self, name: str) -> None:
        torch.manual_seed(0)
        super().__init__(*build(name).children())


def load_samples(path: Path, split: str) -> Samples:
    with np.load(path) as arrays:
        return torch.from_numpy(arrays[f"x_{split}"]).float(), torch.from_numpy(arrays[f"y_{split}"]).long()


def train_epoch(model: nn.Module, samples: Samples, learning_rate: float, seed: int) -> None:
    """Plain SGD on batches of nearly equal size: batch normalisation fails on a last batch of one sample."""
    images, labels = samples
    order = torch.randperm(len(labels), generator=torch.Generator().manual_seed(seed))
    model.train()
    for batch in order.tensor_split(max(1, len(labels) // BATCH_SIZE)):
        model.zero_grad()
        cross_entropy(model(images[batch]), labels[batch]).backward()
        with torch.no_grad():
            for parameter in model.parameters():
                parameter.sub_(parameter.grad, alpha=learning_rate)


@torch.no_grad()
def evaluate(model: nn.Module, samples: Samples) -> dict[str, float]:
    images, labels = samples
    logits = model.eval()(images)
    return {
        "loss": cross_entropy(logits, labels).item(),
        "accuracy": (logits.argmax(1) == labels).float().mean().item(),
    }
