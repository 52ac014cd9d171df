"""The random choices of a training: the order of its samples, and the shifts of its images. This imports torch.

Both are drawn on the CPU, so a seed gives the same batches on every device.
"""

from collections.abc import Iterator

import numpy as np
import torch
from numpy.typing import NDArray

from bflnode.fl.data.user_loaders import Batches
from bflnode.fl.models.batches import upload

from .augmentation import SIDE_PER_PIXEL


def shuffled_epochs(samples: int, batch_size: int, seed: int) -> Iterator[Batches]:
    """Yield epoch after epoch: a random permutation of the samples, cut into batches. The last may be short."""
    generator = torch.Generator().manual_seed(seed)
    while True:
        order = torch.randperm(samples, generator=generator).numpy()
        yield [order[start : start + batch_size] for start in range(0, samples, batch_size)]


class PaddedBatchSampler:
    """Gives the batches of `shuffled_epochs` several at a time, as the rows of a matrix that is padded with -1.

    Attributes:
        sizes: the number of samples in each batch of an epoch.
        left: the number of batches, of all epochs, that have not been taken.
    """

    def __init__(self, samples: int, width: int, epochs: int, seed: int) -> None:
        self._samples = samples
        self._width = width
        self._generator = torch.Generator().manual_seed(seed)
        self._drawn = np.empty((0, width), dtype=np.int64)
        self.sizes = np.minimum(width, samples - np.arange(0, samples, width))
        self.left = epochs * len(self.sizes)

    def take(self, batches: int) -> NDArray[np.int64]:
        """The sample indices of the next batches, (batches, width)."""
        epochs = max(0, -(-(batches - len(self._drawn)) // len(self.sizes)))
        orders = torch.full((epochs, len(self.sizes) * self._width), -1)
        for order in orders[:, : self._samples]:
            torch.randperm(self._samples, generator=self._generator, out=order)
        drawn = np.concatenate((self._drawn, orders.numpy().reshape(-1, self._width)))
        self._drawn = drawn[batches:]
        self.left -= batches
        return drawn[:batches]


class RandomShifts:
    """Translates each image by its own random offset, and repeats the edge pixels."""

    def __init__(self, height: int, width: int, seed: int, device: torch.device) -> None:
        self._random = np.random.default_rng(seed)
        margin = max(1, min(height, width) // SIDE_PER_PIXEL)
        offsets = torch.arange(-margin, margin + 1, device=device)[:, None]
        # For each offset, where each row and each column of the result starts in a flattened image.
        self._rows = (torch.arange(height, device=device) + offsets).clamp(0, height - 1) * width
        self._columns = (torch.arange(width, device=device) + offsets).clamp(0, width - 1)

    def __call__(self, images: torch.Tensor, batch_sizes: list[int]) -> torch.Tensor:
        """Shift images (samples, channels, height, width), which are one batch or several in a row."""
        drawn = np.hstack([self._random.integers(len(self._rows), size=(2, size)) for size in batch_sizes])
        vertical, horizontal = upload(drawn, images.device)
        sources = self._rows.index_select(0, vertical)[:, :, None] + self._columns.index_select(0, horizontal)[:, None]
        pixels = images.flatten(2)
        return pixels.gather(2, sources.view(len(images), 1, -1).expand_as(pixels)).view(images.shape)
