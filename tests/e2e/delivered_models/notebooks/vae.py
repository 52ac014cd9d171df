"""A variational autoencoder without labels, configured by a dataclass."""

from dataclasses import dataclass

import torch
from torch import nn

from tests.e2e.delivered_models.notebooks.layers import MLP
from tests.e2e.delivered_models.notebooks.site_data import features


@dataclass
class Config:
    latent: int = 2
    beta: float = 1.0


config = Config(beta=0.1)


class VAE(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder, self.decoder = MLP(4, 2 * config.latent), MLP(config.latent, 4)

    def forward(self, x):
        mean, log_variance = self.encoder(x).chunk(2, dim=1)
        z = mean + torch.randn_like(mean) * (log_variance / 2).exp() if self.training else mean
        return self.decoder(z), mean, log_variance


def step(model, x):
    reconstruction, mean, log_variance = model(x)
    divergence = -0.5 * (1 + log_variance - mean**2 - log_variance.exp()).mean()
    return nn.functional.mse_loss(reconstruction, x) + config.beta * divergence


def data(seed):
    return features(seed)[0]


TRAIN = {"model": VAE, "step": step}


def score(model, batch):
    return {"loss": step(model, batch)}
