"""A classifier without its own loss, whose images would get the default method's label smoothing and shifts."""

from site_samples import IMAGES, LABELS, Logged, pairs
from torch import nn

load_data = pairs(IMAGES, LABELS)


def build_model():
    return Logged(nn.Conv2d(3, 4, 4, stride=4), nn.Tanh(), nn.Flatten(), nn.Linear(64, 3))
