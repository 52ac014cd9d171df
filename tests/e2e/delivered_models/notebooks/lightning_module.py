"""A Lightning module with its own loss, optimiser and schedule."""

import lightning
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from tests.e2e.delivered_models.notebooks.layers import MLP, classification
from tests.e2e.delivered_models.notebooks.site_data import features


class Classifier(lightning.LightningModule):
    def __init__(self, lr=0.02):
        super().__init__()
        self.save_hyperparameters()
        self.net = MLP(4, 3)

    def forward(self, x):
        return self.net(x)

    def training_step(self, batch, batch_idx):
        x, y = batch
        loss = nn.functional.cross_entropy(self(x), y, label_smoothing=0.1)
        self.log("train_loss", loss)
        return loss

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters(), lr=self.hparams.lr)
        return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 2, 0.5)]

    def train_dataloader(self):
        return DataLoader(train_set, batch_size=32)


def data(seed):
    return TensorDataset(*map(torch.tensor, features(seed)))


train_set = data(0)
TRAIN = {"model": Classifier}


def score(model, batch):
    return classification(model(batch[0]), batch[1], label_smoothing=0.1)
