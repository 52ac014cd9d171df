"""The tensors of a user's module that need more than a copy: shared memory, other types and spectral norms.

Importing this imports torch.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeAlias

import torch
from torch import nn
from torch.nn.utils.parametrizations import _SpectralNorm
from torch.nn.utils.spectral_norm import SpectralNorm

FILE_TYPES = (torch.float32, torch.int64)
"""Those of a model file."""

MAX_CONVERTED_VALUES = 2**16
"""A larger buffer of another type is sent only if `SEND_FROZEN` names it. Most are constant attention masks."""

POWER_ITERATIONS = 15
"""As many as torch runs when it first normalises a weight."""

UNIT_TOLERANCE = 1e-5
"""The rounding error of a float32 vector's length."""


@dataclass(frozen=True, slots=True)
class View:
    """A named tensor's place in a block of memory, in elements."""

    name: str
    shape: tuple[int, ...]
    strides: tuple[int, ...]
    offset: int

    @property
    def end(self) -> int:
        """The offset after its last element."""
        return self.offset + 1 + sum((size - 1) * step for size, step in zip(self.shape, self.strides, strict=True))


Tie: TypeAlias = tuple[View, ...]
"""Distinct tensors whose memory overlaps, as after `nn.Parameter(weight.t())`."""


def named_tensors(model: nn.Module) -> dict[str, torch.Tensor]:
    """The parameters and buffers, each under its first name."""
    return dict(model.named_parameters()) | dict(model.named_buffers())


def find_ties(model: nn.Module) -> tuple[Tie, ...]:
    """The ties that include a trained parameter."""
    tensors = named_tensors(model)
    by_type: dict[torch.dtype, list[View]] = {}
    for name, tensor in tensors.items():
        is_plain = type(tensor) in (torch.Tensor, nn.Parameter) and tensor.layout == torch.strided
        if is_plain and tensor.numel() and 0 not in tensor.stride():
            view = View(name, tuple(tensor.shape), tensor.stride(), tensor.data_ptr() // tensor.element_size())
            by_type.setdefault(tensor.dtype, []).append(view)
    groups: list[list[View]] = []
    for views in by_type.values():
        end = 0
        for view in sorted(views, key=lambda view: view.offset):
            if view.offset >= end:
                groups.append([])
            groups[-1].append(view)
            end = max(end, view.end)
    return tuple(
        tuple(View(view.name, view.shape, view.strides, view.offset - group[0].offset) for view in group)
        for group in groups
        if len(group) > 1 and any(tensors[view.name].requires_grad for view in group)
    )


def restore_ties(model: nn.Module, ties: Sequence[Tie]) -> None:
    """Let the tensors share their memory again, after a copy or a move to another device has separated them."""
    tensors = named_tensors(model) if ties else {}
    for tie in ties:
        memory = tensors[tie[0].name].new_empty(max(view.end for view in tie))
        for view in tie:
            tensor = tensors[view.name]
            tensor.data = memory.as_strided(view.shape, view.strides, view.offset).copy_(tensor.detach())


def untied(model: nn.Module) -> nn.Module:
    """The same module, in which each tensor has its own memory."""
    tensors = named_tensors(model)
    for view in (view for tie in find_ties(model) for view in tie):
        tensors[view.name].data = tensors[view.name].detach().clone()
    return model


def as_file_type(tensor: torch.Tensor) -> torch.Tensor:
    """Floats as float32, and integers and booleans as int64. A tensor of such a type is returned itself."""
    return (
        tensor
        if tensor.dtype in FILE_TYPES
        else tensor.to(torch.float32 if tensor.is_floating_point() else torch.int64)
    )


def is_sendable(tensor: torch.Tensor) -> bool:
    """Whether a model file can hold the tensor's values."""
    is_real = tensor.layout == torch.strided and not (tensor.is_complex() or tensor.is_quantized)
    return is_real and bool(as_file_type(tensor).isfinite().all())


def converted_buffers(model: nn.Module) -> list[torch.Tensor]:
    """The small persistent buffers that are sent in another type than their own."""
    persistent = set(map(id, model.state_dict(keep_vars=True).values()))
    others = (buffer for buffer in model.buffers() if buffer.dtype not in FILE_TYPES and id(buffer) in persistent)
    return [buffer for buffer in others if buffer.numel() <= MAX_CONVERTED_VALUES and is_sendable(buffer)]


def has_special_tensors(model: nn.Module) -> bool:
    """Whether anything in this module applies to the model."""
    return bool(find_ties(model) or converted_buffers(model) or next(_spectral_norms(model), None))


@torch.no_grad()
def refresh_spectral_norms(model: nn.Module) -> None:
    """Find the singular vectors again where aggregation has shortened them, which would underestimate the norm.

    Torch runs its power iteration only in training mode.
    """
    for vectors, iterate in _spectral_norms(model):
        if any(abs(vector.float().norm().item() - 1) > UNIT_TOLERANCE for vector in vectors):
            for _ in range(POWER_ITERATIONS):
                iterate()


def _spectral_norms(model: nn.Module) -> Iterator[tuple[list[torch.Tensor], Callable[[], object]]]:
    """The vectors and the power iteration of each trained weight, for both of torch's implementations."""
    layer: Any
    for layer in model.modules():
        for hook in layer._forward_pre_hooks.values():
            if isinstance(hook, SpectralNorm) and getattr(layer, f"{hook.name}_orig").requires_grad:
                vectors = [getattr(layer, f"{hook.name}_{side}") for side in "uv"]
                yield vectors, partial(hook.compute_weight, layer, do_power_iteration=True)
        if isinstance(layer, nn.utils.parametrize.ParametrizationList) and isinstance(norm := layer[0], _SpectralNorm):
            weight: Any = layer.original
            if weight.requires_grad and weight.ndim > 1:
                yield [norm._u, norm._v], partial(norm._power_method, norm._reshape_weight_to_matrix(weight), 1)
