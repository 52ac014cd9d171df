"""A packed LSTM on a `Dataset` of varying lengths."""

from argparse import Namespace
from functools import partial

import torch
from torch import nn
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.utils.data import Dataset

from tests.e2e.delivered_models.notebooks.layers import classification
from tests.e2e.delivered_models.notebooks.site_data import sentences

args = Namespace(vocabulary=24, hidden=8)


class Reviews(Dataset):
    def __init__(self, seed):
        self.tokens, self.labels = sentences(seed)

    def __len__(self):
        return len(self.labels)

    def __getitem__(self, index):
        return torch.tensor(self.tokens[index]), self.labels[index]


class Classifier(nn.Module):
    def __init__(self, args):
        super().__init__()
        self.embedding = nn.Embedding(args.vocabulary, args.hidden, padding_idx=0)
        self.lstm = nn.LSTM(args.hidden, args.hidden, batch_first=True)
        self.fc = nn.Linear(args.hidden, 3)

    def forward(self, tokens, lengths):
        packed = pack_padded_sequence(self.embedding(tokens), lengths.cpu(), batch_first=True, enforce_sorted=False)
        _, (hidden, _) = self.lstm(packed)
        return self.fc(hidden[-1])


def pad(samples):
    tokens, labels = zip(*samples, strict=True)
    return pad_sequence(tokens, batch_first=True), torch.tensor([len(one) for one in tokens]), torch.tensor(labels)


data = Reviews
TRAIN = {"model": partial(Classifier, args), "collate_fn": pad}


def score(model, batch):
    return classification(model(*batch[:2]), batch[2])
