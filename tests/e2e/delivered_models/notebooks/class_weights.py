"""Cross-entropy with class weights, and named classes."""

from functools import partial

import numpy as np
import torch
from torch import nn

from tests.e2e.delivered_models.notebooks.layers import MLP, classification
from tests.e2e.delivered_models.notebooks.site_data import features, patients


def data(seed):
    return features(seed)[0], patients(seed)["diagnosis"]


_, counts = np.unique(data(0)[1], return_counts=True)
weights = torch.tensor(counts.sum() / counts, dtype=torch.float32)
TRAIN = {"model": partial(MLP, 4, 3), "loss": nn.CrossEntropyLoss(weight=weights)}


def score(model, batch):
    return classification(model(batch[0]), batch[1], weight=weights)
