"""Several labels per sample."""

from functools import partial

import torch
from torch import nn

from tests.e2e.delivered_models.notebooks.layers import MLP
from tests.e2e.delivered_models.notebooks.site_data import features


def data(seed):
    x, _ = features(seed)
    return x, (x[:, :3] > 1).astype("float32")


criterion = nn.BCEWithLogitsLoss(pos_weight=torch.tensor([1.0, 2.0, 2.0]))
TRAIN = {"model": partial(MLP, 4, outputs=3), "loss": criterion}


def score(model, batch):
    return {"loss": criterion(model(batch[0]), batch[1])}
