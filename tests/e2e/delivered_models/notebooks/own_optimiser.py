"""SGD with momentum and a cosine schedule."""

from functools import partial

import torch

from tests.e2e.delivered_models.notebooks.layers import MLP, classification
from tests.e2e.delivered_models.notebooks.site_data import features


def make_optimizer(parameters):
    optimizer = torch.optim.SGD(parameters, lr=0.1, momentum=0.9, weight_decay=5e-4)
    return optimizer, torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, T_max=4)


data = features
TRAIN = {"model": partial(MLP, 4, 3), "optimizer": make_optimizer}


def score(model, batch):
    return classification(model(batch[0]), batch[1])
