"""A fingerprint of the tensors that every site builds for itself. Importing this imports torch.

A hash would refuse honest sites, because random initialisation differs in the last bits between CPUs. This is a count
sketch instead: sums of the values with pseudorandom signs. It detects mistakes, not forgery.
"""

import hashlib
import math
from collections.abc import Collection, Sequence

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.manifest import FINGERPRINT_SUMS

from .own_head import OwnModelError

SMALL_VALUE = 0.01
"""Differences count relatively above this magnitude, and absolutely below it, so no large value hides the others."""

UNIT = 1e-4
"""The sums are whole multiples of this, because a manifest is canonical JSON."""

TOLERANCE = 5
"""In units. A change of 1 % throughout one tensor moves a sum by about 35; float32's last bit by about 0.0004."""

CHUNK_VALUES = 2**18
"""Converted at once, so that a large tensor needs little extra memory. The signs depend on this."""


class FrozenMismatchError(OwnModelError):
    """The model was built with other frozen tensors than the task's."""


def frozen_fingerprint(model: nn.Module, exchanged: Collection[str]) -> tuple[int, ...]:
    """The fingerprint of the parameters and persistent buffers that are not exchanged; empty if there are none."""
    state = model.state_dict(keep_vars=True)
    local = {id(one) for one in state.values()} - {id(state[name]) for name in exchanged}
    tensors = (*model.named_parameters(), *model.named_buffers())
    sketches = [_sketch(name, tensor.detach()) for name, tensor in tensors if id(tensor) in local]
    return tuple(round(math.fsum(column) / UNIT) for column in zip(*sketches, strict=True))


def require_same_frozen(built: Sequence[int], expected: Sequence[int]) -> None:
    """Raise `FrozenMismatchError` unless two fingerprints agree up to rounding."""
    if len(built) != len(expected) or not np.allclose(built, expected, rtol=0, atol=TOLERANCE):
        raise FrozenMismatchError(
            "build_model gives other frozen parameters or statistics here than at the task's requester: install the "
            "requester's pretrained weights and library versions, or publish a recipe that loads them from its folder"
        )


def names_with_frozen_copy(model: nn.Module, exchanged: Sequence[str]) -> tuple[str, ...]:
    """The exchanged tensors that equal a parameter that sites build themselves, as in a frozen reference model."""
    state = model.state_dict(keep_vars=True)
    sent = {id(state[name]) for name in exchanged}
    local = [one for one in model.parameters() if id(one) not in sent and one.layout == torch.strided]

    def has_copy(tensor: torch.Tensor) -> bool:
        return any(one.dtype == tensor.dtype and torch.equal(one, tensor) for one in local)

    return tuple(name for name in exchanged if has_copy(state[name]))


def _sketch(name: str, tensor: torch.Tensor) -> NDArray[np.float64]:
    """Every tensor has the same influence, whatever its size. SHAKE gives the same signs with any library version."""
    dense = tensor.dequantize() if tensor.is_quantized else tensor.to_dense()
    values = (torch.view_as_real(dense.resolve_conj()) if dense.is_complex() else dense).flatten()
    sums = np.zeros(FINGERPRINT_SUMS)
    for number, chunk in enumerate(torch.split(values, CHUNK_VALUES)):
        compressed = np.arcsinh((chunk.float() / SMALL_VALUE).nan_to_num().numpy())
        random = hashlib.shake_128(f"{name}/{number}".encode()).digest(math.ceil(len(chunk) / 8))
        signs = 1 - 2 * np.unpackbits(np.frombuffer(random, np.uint8), count=len(chunk)).view(np.int8)
        signed = compressed * signs
        sums += [signed[first::FINGERPRINT_SUMS].sum(dtype=np.float64) for first in range(FINGERPRINT_SUMS)]
    return sums / math.sqrt(max(1, len(values)))
