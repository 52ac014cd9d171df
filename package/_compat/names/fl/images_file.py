"""Retired names of `bflnode.fl.images.file`."""

from functools import partial

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.images._pixels import in_shape
from bflnode.fl.images.file import _decode

FAINT = 16
"""12-bit greys stay below this level when they are scaled as 16-bit."""


def decode(content: bytes, shape: tuple[int, int, int] | None, *, grey_bits: int = 16) -> NDArray[np.uint8]:
    """The pixels of `decode_image`, with white at `grey_bits` bits in 16-bit images other than DICOM."""
    return _decode(content, partial(in_shape, shape=shape), None, (0, 2**grey_bits - 1)).pixels
