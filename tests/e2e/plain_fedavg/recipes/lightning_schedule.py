"""A Lightning module that reads the number of steps, while its scheduler keeps the default interval of an epoch."""

import lightning
import torch
from site_samples import FEATURES, VALUES, pairs, perceptron

load_data = pairs(FEATURES, VALUES)


class Regressor(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.network, self.steps = perceptron(), 1

    def forward(self, inputs):
        return self.network(inputs)

    def training_step(self, batch, batch_idx):
        penalty = 0.1 * self.global_step / self.steps * self.network[0].weight.square().sum()
        return torch.nn.functional.mse_loss(self(batch[0]), batch[1]) / (1 + self.current_epoch) + penalty

    def configure_optimizers(self):
        self.steps = self.trainer.estimated_stepping_batches
        adam = torch.optim.Adam(self.parameters(), 0.02)
        return [adam], [torch.optim.lr_scheduler.StepLR(adam, 1, 0.5)]


def build_model():
    return Regressor()
