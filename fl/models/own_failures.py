"""Explains why a user's model fails on a batch of inputs. Imports torch."""

import torch
from torch import nn

from .batches import Tree
from .own_batches import tree_text
from .own_head import OwnModelError
from .own_hooks import USER_ERRORS

OTHER_CHANNELS = {1: 3, 3: 1}
"""An import converts grey images to RGB, and the reverse."""


def refuse_other_channels(module: nn.Module, inputs: Tree, *, has_head: bool) -> None:
    """Raise `OwnModelError` if a model that has failed on these images runs with the other number of channels.

    The model's code is then correct, so the error has no cause whose traceback would be shown. An import
    follows `INPUT_SHAPE` only for a classifier that bflnode's own loss trains, which `has_head`.
    """
    if not _are_images(inputs):
        return
    count, channels, *size = inputs.shape
    wanted = (OTHER_CHANNELS[channels], *size)
    try:
        module(inputs.new_zeros(count, *wanted))
    except USER_ERRORS:
        return
    kinds = {1: "grey", 3: "RGB"}
    conversion = "x.expand(-1, 3, -1, -1)" if channels == 1 else "x.mean(1, keepdim=True)"
    advice = f"convert them in the model's forward, with {conversion}"
    if has_head:
        advice = (
            f"set INPUT_SHAPE = {wanted} in recipe.py, so that image files are converted when they are imported for "
            f"the task. If the samples come from a notebook or load_data, {advice}"
        )
    raise OwnModelError(
        f"the model takes {kinds[wanted[0]]} images, but these are {kinds[channels]}: {advice}"
    ) from None


def failure_text(inputs: Tree, error: Exception, *, has_head: bool) -> str:
    """The message for any other failure of a model on these inputs."""
    is_batch = isinstance(inputs, torch.Tensor) and inputs.ndim > 1
    text = f"{inputs.dtype} inputs of shape {tuple(inputs.shape)}" if is_batch else tree_text(inputs)
    resizing = ". To import image files in another shape, set INPUT_SHAPE = (channels, height, width)"
    return (
        f"the model fails on {text} ({error}): adapt the model, give it other data, or define step(model, batch)"
        f"{resizing if has_head and _are_images(inputs) else ''}"
    )


def _are_images(inputs: Tree) -> bool:
    """Stored feature vectors have four axes too, with a height of 1."""
    is_grid = isinstance(inputs, torch.Tensor) and inputs.ndim == 4 and min(inputs.shape[2:]) > 1
    return is_grid and inputs.shape[1] in OTHER_CHANNELS
