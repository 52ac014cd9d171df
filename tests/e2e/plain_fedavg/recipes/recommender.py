"""Matrix factorisation. Each site has its own users, so most embeddings get no gradient there."""

import torch
from site_samples import SAMPLES, VALUES, log_batch, pairs
from torch import nn

ITEMS = 4

NUMBERS = torch.arange(SAMPLES)
load_data = pairs(torch.stack([NUMBERS // ITEMS, NUMBERS % ITEMS], 1), (3 + VALUES[:, 0]).round().clamp(1, 5))
loss = nn.MSELoss()


class Factors(nn.Module):
    def __init__(self):
        super().__init__()
        self.users, self.items = nn.Embedding(SAMPLES // ITEMS, 4), nn.Embedding(ITEMS, 4)
        self.rating = nn.Linear(4, 1)

    def forward(self, rated):
        users, items = rated.unbind(1)
        log_batch(self, (users * ITEMS + items) / SAMPLES)
        return self.rating(self.users(users) * self.items(items))[:, 0]


def build_model():
    return Factors()
