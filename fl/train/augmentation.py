"""The rule that turns data augmentation on; `sampling.RandomShifts` does it. No torch."""

from math import ceil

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
