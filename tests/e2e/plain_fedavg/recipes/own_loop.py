"""An own `train` with a weighted sampler, gradient accumulation and clipping."""

import torch
from site_samples import FEATURES, LABELS, pairs, perceptron
from torch.utils.data import DataLoader, WeightedRandomSampler

ACCUMULATED_BATCHES = 2

load_data = pairs(FEATURES, LABELS)


def build_model():
    return perceptron(outputs=3)


def train(model, data, config):
    labels = torch.stack([label for _, label in data])
    generator = torch.Generator().manual_seed(config.round)
    sampler = WeightedRandomSampler(1 / labels.bincount()[labels], len(data), generator=generator)
    loader = DataLoader(data, config.batch_size, sampler=sampler)
    adamw = torch.optim.AdamW(model.parameters(), config.learning_rate)
    for _ in range(config.epochs):
        for number, (inputs, targets) in enumerate(loader, 1):
            (torch.nn.functional.cross_entropy(model(inputs), targets) / ACCUMULATED_BATCHES).backward()
            if number % ACCUMULATED_BATCHES == 0 or number == len(loader):
                torch.nn.utils.clip_grad_norm_(model.parameters(), 0.3)
                adamw.step()
                adamw.zero_grad()
