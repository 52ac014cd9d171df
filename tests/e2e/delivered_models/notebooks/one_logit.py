"""One logit, labels of shape (n, 1), and a focal loss that would broadcast silently."""

import torch
from torch import nn

from tests.e2e.delivered_models.notebooks.site_data import features


class FocalLoss(nn.Module):
    def __init__(self, gamma=2):
        super().__init__()
        self.gamma = gamma

    def forward(self, logits, targets):
        p = torch.sigmoid(logits)
        right = p * targets + (1 - p) * (1 - targets)
        return (-((1 - right) ** self.gamma) * right.log()).mean()


def data(seed):
    x, y = features(seed)
    return x, (y > 0).astype("float32").reshape(-1, 1)


criterion = FocalLoss(1.5)
TRAIN = {"model": lambda: nn.Linear(4, 1), "loss": criterion}


def score(model, batch):
    logits = model(batch[0])
    return {"loss": criterion(logits, batch[1]), "accuracy": ((logits > 0) == batch[1]).float().mean()}
