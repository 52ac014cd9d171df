"""Images that show nobody's data: a probe set for a task whose requester publishes no samples."""

import numpy as np

from .samples import LabelledData

SHAPES = 48
"""Rectangles per image. Together they cover nearly all of it."""


def generated_images(shape: tuple[int, int, int], count: int) -> LabelledData:
    """Images of overlapping rectangles with random sizes and colours, all of one class and the same in every call.

    This is the dead leaves model, whose edges and flat regions resemble those of photographs (Baradad et al. 2021,
    "Learning to See by Looking at Noise"). It draws only integers, so every machine gets the same pixels.
    """
    generator, (channels, *sides) = np.random.default_rng(0), shape
    images = np.zeros((count, *shape), np.uint8)
    for image in images:
        for index in range(SHAPES):
            largest = np.maximum(np.array(sides) * 4 // (4 + index), 1)  # later rectangles are smaller
            (height, width), (top, left) = generator.integers(1, largest + 1), generator.integers(sides)
            top, left = max(0, top - height // 2), max(0, left - width // 2)
            image[:, top : top + height, left : left + width] = generator.integers(256, size=(channels, 1, 1))
    return LabelledData(images, np.zeros(count, np.int64), ("generated",))
