"""A classifier with a weighted loss. The first site lacks a class, which must stay in its softmax."""

import torch
from site_samples import FEATURES, LABELS, SAMPLES, pairs, perceptron

load_data = pairs(FEATURES, torch.where(torch.arange(SAMPLES) < 22, LABELS % 2, LABELS))
loss = torch.nn.CrossEntropyLoss(weight=torch.tensor([1.0, 2.0, 3.0]))


def build_model():
    return perceptron(outputs=3)
