"""Layer sizes shared by the tensor tables in `architectures` and the torch modules in `networks`."""

from collections.abc import Hashable
from typing import Protocol

CNN_CHANNELS = (8, 16)
CNN_KERNEL = 5
"""With a code of 32: 28,874 parameters for 1x28x28 and ten classes."""

CONVNET_CHANNELS = (16, 32, 64)
CONVNET_KERNEL = 3
CONVNET_REDUCTION = 2 ** len(CONVNET_CHANNELS)
"""Each convolution is followed by a pooling by two."""

CONVNET_GRID = 2
"""The embedding has each channel's maximum in 2x2 regions of the image, so its size does not grow with the image."""

RESNET_CHANNELS = (64, 128, 256, 512)
"""Channels of ResNet-18's four stages (He et al. 2016, table 1)."""

SPLINE_KNOTS = (-2.5, -1.2, -0.4, 0.4, 1.2, 2.5, 5.0)
"""In a schema's scales from its centre, so they reveal nothing new. They reach further up, as skewed numbers do."""

SPLINE_PEAK = 2.0
"""A basis function's value at its own knot: that of a category's level, whose priors it shares."""


class Dimensions(Hashable, Protocol):
    """The part of an architecture that determines its torch module."""

    @property
    def name(self) -> str:
        """The model family."""

    @property
    def input_shape(self) -> tuple[int, int, int]:
        """Channels, height and width."""

    @property
    def classes(self) -> int:
        """The number of logits."""

    @property
    def code_length(self) -> int:
        """The embedding dimension."""
