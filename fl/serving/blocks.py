"""Applies a model to a block of samples at a time, so that its memory does not grow with them. Imports torch."""

from collections.abc import Callable
from math import prod
from typing import Any

import torch

from bflnode.fl.models.inference import INFERENCE_BATCH

from .raw_images import TransformedImages

BLOCK_VALUES = 2**20
"""Input values per block: 85 colour images of 64x64 pixels, whose activations in `convnet` take about 50 MB."""


def in_blocks(function: Callable[[torch.Tensor], Any], inputs: torch.Tensor) -> Any:
    """`function(inputs)`, for samples along the first axis.

    An own model gets all samples at once if its output is not a tensor with one row of a fixed shape per sample.
    """
    size = min(INFERENCE_BATCH, max(1, BLOCK_VALUES // max(1, prod(inputs.shape[1:]))))
    if len(inputs) <= size:
        return function(inputs)
    result = None
    for start in range(0, len(inputs), size):
        block = inputs[start : start + size]
        outputs = function(block)
        if not isinstance(outputs, torch.Tensor):
            return function(inputs)
        if result is None:  # small outputs that stay allocated between the activations would fragment the heap
            result = outputs.new_empty((len(inputs), *outputs.shape[1:]))
        if outputs.shape != (len(block), *result.shape[1:]):
            return function(inputs)
        result[start : start + size] = outputs
    return result


def in_stream(function: Callable[[torch.Tensor], Any], images: TransformedImages) -> Any:
    """`in_blocks` for images that are read meanwhile. They may differ in size."""
    result, count = torch.empty(0), 0
    for block in images.blocks(BLOCK_VALUES):
        outputs = function(torch.from_numpy(block))
        is_rows = isinstance(outputs, torch.Tensor) and outputs.shape[:1] == block.shape[:1]
        if not is_rows or (count and outputs.shape[1:] != result.shape[1:]):
            return function(torch.from_numpy(images.stacked()))
        if count + len(block) > len(result):  # grows by doubling, since many small tensors would fragment the heap
            grown = outputs.new_empty((2 * count + len(block), *outputs.shape[1:]))
            grown[:count] = result[:count] if count else outputs[:0]
            result = grown
        result[count : count + len(block)] = outputs
        count += len(block)
    return result[images.order]
