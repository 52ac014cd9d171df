"""An MLP on a DataFrame with raw values and boolean labels."""

from torch import nn

from tests.e2e.delivered_models.notebooks.layers import classification
from tests.e2e.delivered_models.notebooks.site_data import patients


def data(seed):
    frame = patients(seed)
    return frame.drop(columns=["ill", "diagnosis"]), frame["ill"]


X, y = data(0)


def build():
    return nn.Sequential(nn.BatchNorm1d(X.shape[1]), nn.Linear(X.shape[1], 8), nn.ReLU(), nn.Linear(8, y.nunique()))


TRAIN = {"model": build}


def score(model, batch):
    return classification(model(batch[0]), batch[1])
