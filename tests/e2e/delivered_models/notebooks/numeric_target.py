"""Regression, with a metric of its own."""

from torch import nn
from torch.utils.data import DataLoader

from tests.e2e.delivered_models.notebooks.layers import MLP
from tests.e2e.delivered_models.notebooks.site_data import features


class Regressor(MLP):
    def forward(self, x):
        return super().forward(x).squeeze(-1)


def data(seed):
    x, _ = features(seed)
    return x, x @ [1, -2, 0.5, 0]


def evaluate(model, data, config):
    x, y = next(iter(DataLoader(data, len(data))))
    return {"mae": (model(x.to(config.device)).cpu() - y).abs().mean().item()}


criterion = nn.MSELoss()
TRAIN = {"model": lambda: Regressor(4, 1), "loss": criterion, "evaluate": evaluate}


def score(model, batch):
    values = model(batch[0])
    return {"loss": criterion(values, batch[1]), "mae": (values - batch[1]).abs().mean()}
