"""A client in plain PyTorch, as users of other frameworks write it; what `bflnode` is measured against.

Tensors have the names that they have in `bflnode`, and batches are drawn in the same order: so a run learns the same.
"""

from collections import OrderedDict
from collections.abc import Iterator

import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData, as_float
from bflnode.fl.models.architectures import Architecture

Batch = tuple[torch.Tensor, torch.Tensor]
"""Inputs and labels."""


def network(chosen: Architecture) -> nn.Sequential:
    """An `mlp`, a small `cnn` or a `resnet18`."""
    channels, height, width = chosen.input_shape
    representation: nn.Module
    if chosen.name == "mlp":
        hidden = nn.Linear(channels * height * width, 64)
        representation = nn.Sequential(OrderedDict(flat=nn.Flatten(), hidden=hidden, units=nn.ReLU()))
    elif chosen.name == "cnn":
        layers = OrderedDict(
            first=nn.Conv2d(channels, 8, 5, padding=2),
            first_pooling=nn.MaxPool2d(2),
            first_units=nn.ReLU(),
            second=nn.Conv2d(8, 16, 5, padding=2),
            second_pooling=nn.MaxPool2d(2),
            second_units=nn.ReLU(),
            flat=nn.Flatten(),
            code=nn.Linear(16 * (height // 4) * (width // 4), 32),
            units=nn.ReLU(),
        )
        representation = nn.Sequential(layers)
    else:
        from torchvision.models import resnet18

        representation = resnet18(num_classes=chosen.code_length)
        representation.conv1 = nn.Conv2d(channels, 64, 7, stride=2, padding=3, bias=False)
    decision = nn.Linear(chosen.code_length, chosen.classes)
    return nn.Sequential(OrderedDict(representation=representation, decision=decision))


def in_torch(data: LabelledData, device: str = "cpu") -> Batch:
    return torch.tensor(as_float(data.inputs), device=device), torch.tensor(data.labels, device=device)


def shuffled(data: Batch, size: int, generator: torch.Generator) -> Iterator[Batch]:
    """The batches of an epoch."""
    inputs, labels = data
    for places in torch.randperm(len(labels), generator=generator).to(labels.device).split(size):
        yield inputs[places], labels[places]


def train(
    trained: nn.Module,
    data: Batch,
    *,
    epochs: int,
    batch_size: int,
    learning_rate: float,
    seed: int = 0,
    is_mixed: bool = False,
) -> None:
    """Adam on the cross entropy, where wanted in mixed precision: layers in bfloat16, weights and loss in float32."""
    optimiser = torch.optim.Adam(trained.parameters(), learning_rate, fused=True)
    generator = torch.Generator().manual_seed(seed)
    for _ in range(epochs):
        for inputs, labels in shuffled(data, batch_size, generator):
            trained.train(len(labels) > 1)  # BatchNorm can't normalise a single sample
            optimiser.zero_grad()
            with torch.autocast(inputs.device.type, torch.bfloat16, enabled=is_mixed):
                loss = nn.functional.cross_entropy(trained(inputs), labels)
            loss.backward()
            optimiser.step()


def hits(trained: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> int:
    """How many samples it gets right."""
    trained.eval()
    with torch.no_grad():
        return int((trained(inputs).argmax(1) == labels).sum())


def accuracy(trained: nn.Module, data: Batch) -> float:
    return hits(trained, *data) / len(data[1])
