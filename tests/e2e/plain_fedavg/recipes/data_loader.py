"""A `DataLoader` with its own batch size, `drop_last`, and a sampler that repeats the samples of a rare class."""

import torch
from site_samples import FEATURES, LABELS, numbers, perceptron
from torch.utils.data import DataLoader

loss = torch.nn.CrossEntropyLoss()


def load_data(path, split):
    samples = [(FEATURES[number], LABELS[number]) for number in numbers(path, split)]
    if split == "test":
        return samples
    order = [index for index, (_, label) in enumerate(samples) for _ in range(2 if label == 2 else 1)]
    return DataLoader(samples, batch_size=5, sampler=order, drop_last=True)


def build_model():
    return perceptron(outputs=3)
