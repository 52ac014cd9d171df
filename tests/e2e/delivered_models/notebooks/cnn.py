"""A CNN class that moves its input to a global `device`."""

import torch
from torch import nn

from tests.e2e.delivered_models.notebooks.layers import classification
from tests.e2e.delivered_models.notebooks.site_data import images

device = torch.device("cuda" if torch.cuda.is_available() else "cpu")


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(1, 4, 3)
        self.dropout = nn.Dropout(0.25)
        self.fc = nn.Linear(36, 3)

    def forward(self, x):
        x = torch.max_pool2d(self.conv(x.to(device)).relu(), 2)
        return self.fc(self.dropout(x.view(-1, 36)))


data = images
TRAIN = {"model": Net}


def score(model, batch):
    return classification(model(batch[0]), batch[1])
