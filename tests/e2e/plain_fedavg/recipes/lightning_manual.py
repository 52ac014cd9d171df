"""Lightning's manual optimisation: three optimiser steps per batch, and a warm-up that the module advances itself."""

import lightning
import torch
from site_samples import FEATURES, VALUES, log_batch, pairs, perceptron

load_data = pairs(FEATURES, VALUES)


class Regressor(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.network = torch.nn.Sequential(*perceptron())
        torch.nn.utils.parametrizations.spectral_norm(self.network[0])  # every forward pass changes its buffers
        self.automatic_optimization = False

    def forward(self, inputs):
        return self.network(inputs)

    def training_step(self, batch, batch_idx):
        descent, bias = self.optimizers(), self.network[2].bias.clone()
        for _ in range(3):
            descent.zero_grad()
            self.manual_backward(torch.nn.functional.mse_loss(self(batch[0]), batch[1]))
            descent.step()
        self.lr_schedulers().step()
        if not torch.equal(bias, self.network[2].bias):  # bflnode also runs idle steps, to restore the schedule
            log_batch(self, batch[0])

    def configure_optimizers(self):
        descent = torch.optim.SGD(self.parameters(), 0.05)
        return [descent], [torch.optim.lr_scheduler.LinearLR(descent, 0.1, total_iters=40)]


def build_model():
    return Regressor()
