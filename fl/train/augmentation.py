"""Data augmentation by random image shifts, and the rule that turns it on. No torch."""

from math import ceil

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.models.architectures import DENSE, OWN, Architecture

SHIFT_MODES = ("auto", "on", "off")

SIDE_PER_PIXEL = 16
"""An image moves by up to one pixel for every 16 of its shorter side: two pixels for CIFAR."""

MIN_STEPS = 20
"""Optimiser steps per round from which `auto` shifts. With fewer, a model is undertrained rather than overfitted."""


def uses_shifts(mode: str, architecture: Architecture, samples: int, epochs: int, batch_size: int) -> bool:
    """Whether a site with so many training samples shifts its images; `mode` is one of `SHIFT_MODES`."""
    if mode != "auto":
        return mode == "on"
    if architecture.name == OWN:  # its inputs may not be images, or may be augmented already
        return False
    is_large_enough = min(architecture.input_shape[1:]) >= SIDE_PER_PIXEL
    steps = epochs * ceil(samples / batch_size)
    return architecture.name not in DENSE and is_large_enough and steps >= MIN_STEPS


def shift_images(images: NDArray[np.float32], random: np.random.Generator) -> NDArray[np.float32]:
    """Translate each image of (batch, channels, height, width) by its own random offset, repeating the edge pixels."""
    height, width = images.shape[2:]
    margin = max(1, min(height, width) // SIDE_PER_PIXEL)
    padded = np.pad(images, ((0, 0), (0, 0), (margin, margin), (margin, margin)), mode="edge")
    crops = np.lib.stride_tricks.sliding_window_view(padded, images.shape[1:], axis=(1, 2, 3))
    tops, lefts = random.integers(2 * margin + 1, size=(2, len(images)))
    shifted: NDArray[np.float32] = crops[np.arange(len(images)), 0, tops, lefts]
    return shifted
