"""A dataset that opens its file at the first read, which is the usual way to give each loader worker its own."""

import time

import torch
from site_samples import numbers, perceptron

RECORD_BYTES = 5 * 4

loss = torch.nn.MSELoss()


class Records(torch.utils.data.Dataset):
    def __init__(self, path, split):
        self.path, self.numbers, self.file = path / "records.bin", numbers(path, split), None

    def __len__(self):
        return len(self.numbers)

    def __getitem__(self, index):
        self.file = self.file or self.path.open("rb", buffering=0)
        self.file.seek(self.numbers[index] * RECORD_BYTES)
        time.sleep(0.002)  # a slow disk: a worker that shares the file would move its offset meanwhile
        record = torch.frombuffer(bytearray(self.file.read(RECORD_BYTES)), dtype=torch.float32)
        return record[:4], record[4:]


def load_data(path, split):
    return Records(path, split)


def build_model():
    return perceptron()
