"""An image and a row of a table, with a global transform."""

import torch
from torch import nn
from torch.utils.data import TensorDataset
from torchvision import transforms

from tests.e2e.delivered_models.notebooks.layers import MLP, classification
from tests.e2e.delivered_models.notebooks.site_data import features, images

normalise = transforms.Compose([transforms.CenterCrop(6), transforms.Normalize((0.5,), (0.2,))])


class Fusion(nn.Module):
    def __init__(self):
        super().__init__()
        self.image = nn.Sequential(nn.Conv2d(1, 2, 3), nn.ReLU(), nn.Flatten())
        self.table = MLP(4, 4)
        self.head = nn.Linear(36, 3)

    def forward(self, image, row):
        return self.head(torch.cat([self.image(normalise(image)), self.table(row)], dim=1))


def data(seed):
    return TensorDataset(*map(torch.tensor, (images(seed)[0], *features(seed))))


TRAIN = {"model": Fusion}


def score(model, batch):
    return classification(model(*batch[:2]), batch[2])
