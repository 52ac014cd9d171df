"""Bounds the weights of a received model before training. No torch."""

import numpy as np

from bflnode.fl.tensors.weights import Tensor, Tensors

LARGEST_RECEIVED = 2.0**20
"""Largest number of a received model that training starts from: far above honest ones, and passes over batches stay
finite with it in all architectures. From the largest float32 nobody could train: one hostile model in a mean, or in a
row of its own, would end a task."""


def clipped(tensors: Tensors) -> dict[str, Tensor]:
    """Finite tensors with their floats clipped to `LARGEST_RECEIVED`; those that are within it are not copied."""
    return {
        name: tensor
        if tensor.dtype != np.float32 or max(tensor.max(initial=0), -tensor.min(initial=0)) <= LARGEST_RECEIVED
        else np.clip(tensor, -LARGEST_RECEIVED, LARGEST_RECEIVED).astype(np.float32)
        for name, tensor in tensors.items()
    }
