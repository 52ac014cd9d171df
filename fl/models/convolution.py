"""Convolutions that skip their zero padding, for training on small feature maps on a CPU.

At 32x32 pixels, ResNet-18's last three stages have feature maps of 4x4, 2x2 and 1x1. There, 31, 56 and 89 % of the
products of a 3x3 convolution are with padding. Instead, each kernel tap is applied to just the pixels that it reaches,
as one matrix product. Outputs and gradients are those of `nn.Conv2d` up to rounding. Importing this imports torch.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from itertools import product
from typing import Any, NamedTuple

import torch
from torch import nn

MAX_USEFUL_SHARE = 0.75
"""Where a larger share of the products is with real pixels, torch's own kernel is as fast."""

MAX_POINTWISE_PIXELS = 16
"""Up to so many output pixels, a matrix product also beats torch's kernel for a 1x1 convolution."""

MIN_CHANNELS = 32
"""With fewer input channels, the matrix products are too thin to be fast."""


class _Tap(NamedTuple):
    """A kernel position along one axis, the outputs to which it adds, and the inputs that it reads for them."""

    position: int
    outputs: slice
    inputs: slice


class _Axis(NamedTuple):
    """The output length along one axis, the taps that reach an input, and their share of all products."""

    length: int
    taps: tuple[_Tap, ...]
    useful_share: float


@contextmanager
def skipping_padding(input_sizes: Mapping[nn.Conv2d, Sequence[int]]) -> Iterator[None]:
    """Let those convolutions skip their padding that gain by it at the given height and width of their inputs.

    Their parameters stay the same objects, with the same shapes and values. Afterwards they are contiguous, and the
    layers are torch's own again, so export and other libraries never meet a custom layer.
    """
    layers = [layer for layer, size in input_sizes.items() if _is_supported(layer) and _gains(layer, size)]
    for layer in layers:
        layer.__class__ = _PaddingSkippingConv2d
        layer.weight.data = layer.weight.data.permute(2, 3, 0, 1).contiguous().permute(2, 3, 0, 1)
    try:
        yield
    finally:
        for layer in layers:
            layer.__class__ = nn.Conv2d
            layer.weight.data = layer.weight.data.contiguous()


def _gains(layer: nn.Conv2d, size: Sequence[int]) -> bool:
    rows, columns = _axes(layer, size)
    is_one_product = layer.kernel_size == (1, 1) and rows.length * columns.length <= MAX_POINTWISE_PIXELS
    return rows.useful_share * columns.useful_share <= MAX_USEFUL_SHARE or is_one_product


def _is_supported(layer: nn.Conv2d) -> bool:
    return (
        type(layer) is nn.Conv2d
        and layer.in_channels >= MIN_CHANNELS
        and layer.bias is None
        and not isinstance(layer.padding, str)
        and (layer.groups, layer.dilation, layer.padding_mode) == (1, (1, 1), "zeros")
    )


def _axes(layer: nn.Conv2d, size: Sequence[int]) -> tuple[_Axis, ...]:
    return tuple(map(_axis, size, layer.kernel_size, layer.stride, layer.padding))


@lru_cache(maxsize=256)
def _axis(inputs: int, kernel: int, stride: int, padding: int) -> _Axis:
    length = (inputs + 2 * padding - kernel) // stride + 1
    taps, products = [], 0
    for position in range(kernel):
        offset = position - padding
        if reached := [output for output in range(length) if 0 <= output * stride + offset < inputs]:
            first, last = reached[0], reached[-1]
            read = slice(first * stride + offset, last * stride + offset + 1, stride)
            taps.append(_Tap(position, slice(first, last + 1), read))
            products += len(reached)
    return _Axis(length, tuple(taps), products / (length * kernel))


class _PaddingSkippingConv2d(nn.Conv2d):
    """Correct in any memory layout, and fast with channels-last inputs and each tap's weights stored together."""

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        # A custom method's objective may use `torch.func`, which only torch's own kernel supports.
        if torch._C._are_functorch_transforms_active():
            return super().forward(inputs)
        # oneDNN's bfloat16 kernel leaves part of the weight gradient uninitialised for a strided one-pixel input.
        with torch.autocast("cpu", enabled=False):
            result: torch.Tensor = _TapProducts.apply(inputs.to(self.weight.dtype), self.weight, self)
        return result


class _TapProducts(torch.autograd.Function):
    """The backward pass is written out, because autograd would allocate a full-size gradient for each slice."""

    @staticmethod
    def forward(ctx: Any, inputs: torch.Tensor, weight: torch.Tensor, layer: nn.Conv2d) -> torch.Tensor:
        ctx.save_for_backward(inputs, weight)
        ctx.layer = layer
        rows, columns = _axes(layer, inputs.shape[2:])
        shape = (len(inputs), len(weight), rows.length, columns.length)
        result = torch.empty(shape, dtype=inputs.dtype, memory_format=torch.channels_last).zero_()
        pixels, sums = inputs.permute(0, 2, 3, 1), result.permute(0, 2, 3, 1)
        for row, column in product(rows.taps, columns.taps):
            read = pixels[:, row.inputs, column.inputs]
            added = read.flatten(0, 2) @ weight[:, :, row.position, column.position].T
            sums[:, row.outputs, column.outputs].add_(added.view(*read.shape[:3], len(weight)))
        return result

    @staticmethod
    def backward(ctx: Any, *gradients: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor, None]:
        (inputs, weight), layer, (gradient,) = ctx.saved_tensors, ctx.layer, gradients
        if torch.is_grad_enabled():  # for second derivatives
            wanted = (True, True, False)
            input_gradient, weight_gradient, _ = torch.ops.aten.convolution_backward(
                gradient, inputs, weight, None, layer.stride, layer.padding, (1, 1), False, (0, 0), 1, wanted
            )
            return input_gradient, weight_gradient, None
        rows, columns = _axes(layer, inputs.shape[2:])
        input_gradient, weight_gradient = torch.zeros_like(inputs), torch.empty_like(weight)
        pixels, pixel_gradient, sum_gradient = (one.permute(0, 2, 3, 1) for one in (inputs, input_gradient, gradient))
        unused = set(product(*map(range, layer.kernel_size)))
        for row, column in product(rows.taps, columns.taps):
            unused.remove((row.position, column.position))
            tap = (slice(None), slice(None), row.position, column.position)
            read = pixels[:, row.inputs, column.inputs]
            incoming = sum_gradient[:, row.outputs, column.outputs].flatten(0, 2)
            torch.mm(incoming.T, read.flatten(0, 2), out=weight_gradient[tap])
            pixel_gradient[:, row.inputs, column.inputs].add_((incoming @ weight[tap]).view(read.shape))
        for top, left in unused:
            weight_gradient[:, :, top, left].zero_()
        return input_gradient, weight_gradient, None
