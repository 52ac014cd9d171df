"""A language model whose output layer shares the embedding's weights."""

import torch
from site_samples import SAMPLES, TOKENS, log_batch, pairs
from torch import nn

load_data = pairs(torch.cat([torch.arange(SAMPLES)[:, None], TOKENS[:, :-1]], 1), TOKENS)


class NextToken(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding, self.recurrent = nn.Embedding(SAMPLES, 4), nn.GRU(4, 4, batch_first=True)
        self.output = nn.Linear(4, SAMPLES, bias=False)
        self.output.weight = self.embedding.weight

    def forward(self, tokens):
        log_batch(self, tokens / SAMPLES)
        return self.output(self.recurrent(self.embedding(tokens))[0])


def build_model():
    return NextToken()


def loss(outputs, targets):
    return nn.functional.cross_entropy(outputs.flatten(0, 1), targets.flatten())
