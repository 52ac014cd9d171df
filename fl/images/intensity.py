"""Intensity scaling: from grey values of more than 8 bits to the 256 levels that models take.

The result depends on one image and on the task's range, never on other images.
"""

import enum
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

Intensity = tuple[float, float]
"""The values that become black and white."""

TWELVE_BITS: Intensity = (0, 4095)
SIXTEEN_BITS: Intensity = (0, 65535)

HOUNSFIELD_RANGE: Intensity = (-1024, 3071)
"""The conventional 12-bit scale of CT."""

MAX_OUTLIER_SHARE = 0.05
"""Pixels of a 12-bit image that may exceed 4095: metal, hot pixels and burned-in markers cover less."""

HEAVY_CLIPPING = 0.9
"""Share of clipped pixels that is reported. A CT window rightly clips all air and bone, often most of a slice."""

SATURATED_SHARE = 0.1
"""Share of pixels above the task's range that is reported for MR and X-ray, whose scale differs between devices."""

NARROW_SHARE = 0.5
"""A device whose values cannot fill this share of the task's range is reported: it stores fewer bits than others."""

UNUSED_BITS = 2
"""An inverted image with so many unused stored bits is reported: 12 or 14 bits are often declared as 16."""

FEW_LEVELS = 16
"""So few grey levels are reported: 12-bit values have no more on a 16-bit scale."""

_CHUNK = 2**20
"""Values converted at once, which bounds the float64 copies."""


class Remark(enum.Enum):
    """An observation about a decoded image; `image_report` decides which ones the owner sees."""

    TWELVE_BIT = enum.auto()
    SIXTEEN_BIT = enum.auto()
    OUTLIERS = enum.auto()
    CLIPPED = enum.auto()
    SATURATED = enum.auto()
    FLAT = enum.auto()
    UNSCALED = enum.auto()
    HOUNSFIELD = enum.auto()
    OWN_HEADER = enum.auto()
    FIRST_FRAME = enum.auto()
    BURNED_IN = enum.auto()
    NARROW = enum.auto()
    POLARITY = enum.auto()
    LOCALISER = enum.auto()
    SCREENSHOT = enum.auto()
    OVERLAY = enum.auto()
    MISREAD = enum.auto()
    CORRECTED = enum.auto()
    SHIFTED = enum.auto()
    SHIFTS_IN_RANGE = enum.auto()


def to_uint8(values: NDArray[Any], intensity: Intensity) -> NDArray[np.uint8]:
    """Divide the range into 256 equal bins, and clip values outside it. NaN becomes black.

    For the range 0 to 2^n - 1 this keeps exactly the upper 8 of n bits.
    """
    low, high = intensity
    flat, levels = values.reshape(-1), np.empty(values.size, np.uint8)
    for start in range(0, values.size, _CHUNK):
        chunk = np.clip(flat[start : start + _CHUNK].astype(np.float64), low, high)
        levels[start : start + _CHUNK] = np.minimum(np.nan_to_num((chunk - low) / (high - low) * 256), 255)
    return levels.reshape(values.shape)


def default_range(values: NDArray[Any], remarks: set[Remark]) -> Intensity:
    """The range of a 16-bit image for which neither task nor file states one.

    Models of tasks without a range exist for both depths and do not record theirs, so a single default would turn the
    inputs of some of them white or black.
    """
    above = np.count_nonzero(values > TWELVE_BITS[1])
    if above > max(1, MAX_OUTLIER_SHARE * values.size):
        remarks.add(Remark.SIXTEEN_BIT)
        return SIXTEEN_BITS
    if values.any():
        remarks.add(Remark.TWELVE_BIT)
    if above or values.min() < 0:
        remarks.add(Remark.OUTLIERS)
    return TWELVE_BITS


def value_extent(values: NDArray[Any]) -> Intensity:
    """The 1st and the 99th percentile of an image, which ignore hot pixels and small markers."""
    step = max(1, min(values.shape) // 256) if values.ndim == 2 else max(1, values.size >> 16) | 1
    sample = values[::step, ::step] if values.ndim == 2 else values[::step]
    low, high = np.quantile(np.nan_to_num(sample), (0.01, 0.99), method="nearest")
    return float(low), float(high)


def _covering_range(extents: Sequence[Intensity]) -> Intensity | None:
    """A range that covers 0 and most images. Its ends are powers of two, so that it reveals no image's values."""
    if not extents:
        return None
    ends = np.quantile([(-low, high) for low, high in extents], 1 - MAX_OUTLIER_SHARE, axis=0, method="lower")
    below, above = (2 ** math.ceil(math.log2(end)) if end > 0 else 0 for end in ends)
    return (-below, above) if below or above else None


def suggest_range(counts: Mapping[Remark, int], extents: Sequence[Intensity] = ()) -> Intensity | None:
    """A range for a new task, by the most frequent kind of image of more than 8 bits; None without any.

    Args:
        counts: the number of images with each remark when read without a range, except those in `extents`.
        extents: the `value_extent` of each DICOM image other than CT, whose values have no standard range.
    """
    narrow, wide = counts.get(Remark.TWELVE_BIT, 0), counts.get(Remark.SIXTEEN_BIT, 0)
    by_range: dict[Intensity | None, int] = {
        _covering_range(extents): len(extents),
        HOUNSFIELD_RANGE: counts.get(Remark.HOUNSFIELD, 0),
        SIXTEEN_BITS if not narrow or wide > max(1, MAX_OUTLIER_SHARE * narrow) else TWELVE_BITS: narrow + wide,
    }
    return max(by_range, key=by_range.__getitem__)


def common_range(suggested: Iterable[Intensity | None]) -> Intensity | None:
    """The smallest range that contains the suggestions of all sites; None if there is none."""
    bounds = [bound for intensity in suggested for bound in intensity or ()]
    return (min(bounds), max(bounds)) if bounds else None


def scale_greys(values: NDArray[Any], intensity: Intensity, remarks: set[Remark]) -> NDArray[np.uint8]:
    """Apply `to_uint8` to one image, and add a remark if that loses most of its contrast."""
    levels = to_uint8(values, intensity)
    is_used = np.zeros(256, np.bool_)
    is_used[levels] = True
    if np.count_nonzero(values < intensity[0]) + np.count_nonzero(values > intensity[1]) > HEAVY_CLIPPING * values.size:
        remarks.add(Remark.CLIPPED)
    elif is_used.sum() <= FEW_LEVELS and len(np.unique(values)) > 2 * is_used.sum():
        remarks.add(Remark.FLAT)
    return levels
