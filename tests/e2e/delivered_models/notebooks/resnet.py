"""The pretrained ResNet-18 of timm, which downloads 45 MB of weights."""

from functools import partial

import timm

from tests.e2e.delivered_models.notebooks.layers import classification
from tests.e2e.delivered_models.notebooks.site_data import images


def data(seed):
    x, y = images(seed, channels=3, side=32)
    return x[:40], y[:40]


TRAIN = {
    "model": partial(timm.create_model, "resnet18.a1_in1k", pretrained=True, num_classes=3),
    "learning_rate": 0.001,
}


def score(model, batch):
    return classification(model(batch[0]), batch[1])
