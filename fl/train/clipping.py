"""Bounds the weights of a received model before training. No torch."""

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, cast

import numpy as np

from bflnode.fl.models.architectures import OWN, Architecture
from bflnode.fl.tensors.weights import Tensor, Tensors

if TYPE_CHECKING:
    from bflnode.fl.models.own_network import OwnNetwork

LARGEST_RECEIVED = 2.0**20
"""The largest learned weight that training starts from: passes over batches stay finite with it in all built-in
networks. Nobody could train from the largest float32, so one malicious model in a mean would end a task."""


def clipped(tensors: Tensors, exempt: Collection[str] = ()) -> dict[str, Tensor]:
    """Finite tensors with their floats clipped to `LARGEST_RECEIVED`; those that are within it are not copied."""
    return {
        name: np.clip(tensor, -LARGEST_RECEIVED, LARGEST_RECEIVED).astype(np.float32)
        if name not in exempt and _exceeds(tensor, LARGEST_RECEIVED)
        else tensor
        for name, tensor in tensors.items()
    }


def bounded(architecture: Architecture, tensors: Tensors) -> dict[str, Tensor]:
    """A received model, clipped except for the tensors that may honestly be large.

    In a user's model those are all buffers, which have the units of the raw data, and the parameters that the site's
    own copy of the code initialises near or above the limit.
    """
    if architecture.name != OWN:
        return clipped(tensors, variances(tensors))
    result = clipped(tensors, architecture.roles.statistics)
    if changed := [name for name in result if result[name] is not tensors[name]]:
        initial = cast("OwnNetwork", architecture).initial_tensors(0)
        result |= {name: tensors[name] for name in changed if _exceeds(initial[name], LARGEST_RECEIVED / 2)}
    return result


def variances(names: Iterable[str]) -> frozenset[str]:
    """A built-in network's BatchNorm variances. Raw intensities make them large, and a divisor cannot overflow."""
    return frozenset(name for name in names if name.endswith("running_var"))


def _exceeds(tensor: Tensor, limit: float) -> bool:
    return tensor.dtype == np.float32 and bool(max(tensor.max(initial=0), -tensor.min(initial=0)) > limit)
