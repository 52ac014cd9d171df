"""Labels in a pandas column of strings, and a settings class that is changed later."""

from tests.e2e.delivered_models.notebooks.layers import MLP, classification
from tests.e2e.delivered_models.notebooks.site_data import features, patients


class Settings:
    width = 4


Settings.width = 16


def data(seed):
    return features(seed)[0], patients(seed)["diagnosis"]


TRAIN = {"model": lambda: MLP(4, 3, Settings.width)}


def score(model, batch):
    return classification(model(batch[0]), batch[1])
