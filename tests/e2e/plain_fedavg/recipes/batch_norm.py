"""Segmentation with BatchNorm."""

from site_samples import IMAGES, Logged, pairs
from torch import nn

load_data = pairs(IMAGES, (IMAGES[:, 1:2] > 0.7).float())
loss = nn.BCEWithLogitsLoss()


def build_model():
    return Logged(nn.Conv2d(3, 4, 3, padding=1, bias=False), nn.BatchNorm2d(4), nn.Tanh(), nn.Conv2d(4, 1, 1))
