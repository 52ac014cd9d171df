"""A neighbouring file that several notebooks import."""

from torch import nn


class MLP(nn.Module):
    def __init__(self, inputs, outputs, width=8):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(inputs, width), nn.ReLU(), nn.Linear(width, outputs))

    def forward(self, x):
        return self.layers(x)


def classification(logits, labels, **options):
    loss = nn.functional.cross_entropy(logits, labels, **options)
    return {"loss": loss, "accuracy": (logits.argmax(1) == labels).float().mean()}
