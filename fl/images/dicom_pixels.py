"""From the stored values of a DICOM image to 8-bit levels: the display pipeline of DICOM PS3.3, C.11.

Each input version has one function. `first_version` is wrong for some files, but released models were trained with it,
so its pixels must never change.
"""

import math
from typing import Any

import numpy as np
from numpy.typing import NDArray
from pydicom.dataset import Dataset
from pydicom.pixels.processing import apply_color_lut, apply_modality_lut, apply_voi

from .formats import UnsupportedImage
from .intensity import (
    HOUNSFIELD_RANGE,
    NARROW_SHARE,
    SATURATED_SHARE,
    UNUSED_BITS,
    Intensity,
    Remark,
    default_range,
    scale_greys,
    to_uint8,
    value_extent,
)

Displayed = tuple[NDArray[np.uint8], Intensity | None]
"""The levels, and the extent of `read_dicom`."""

_COLOURS = ("Red", "Green", "Blue")

_TRANSFORM, _VOI = "PixelValueTransformationSequence", "FrameVOILUTSequence"


def versions_may_differ(dataset: Dataset) -> bool:
    """Whether the header has anything that the versions treat differently."""
    transform = _functional_group(dataset, _TRANSFORM)
    return bool(
        dataset.PhotometricInterpretation in ("MONOCHROME1", "PALETTE COLOR")
        or _is_inverted(dataset)
        or "PixelPaddingValue" in dataset
        or transform.get("ModalityLUTSequence")
        or float(transform.get("RescaleSlope") or 1) < 0
        or _voi_table(dataset) is not None
    )


def second_version(
    dataset: Dataset, stored: NDArray[Any], intensity: Intensity | None, remarks: set[Remark]
) -> Displayed:
    """Apply the palette; or the modality transform, the range or window, the polarity and the padding."""
    bits = _bits(dataset)
    if dataset.PhotometricInterpretation == "PALETTE COLOR":
        stored, bits = _palette_colours(dataset, stored)
    intensity = _applicable(intensity, stored, bits, remarks)
    if stored.ndim == 3:  # pydicom has converted YBR to RGB
        return to_uint8(stored, (0, 2**bits - 1)), None
    is_inverted, is_ct = _is_inverted(dataset), dataset.get("Modality") == "CT" and bits > 8
    if is_inverted != (dataset.PhotometricInterpretation == "MONOCHROME1"):
        remarks.add(Remark.POLARITY)
    levels, is_padding = np.zeros(stored.shape, np.uint8), _padding(dataset, stored)
    if is_padding is not None and is_padding.all():
        return levels, None
    where = slice(None) if is_padding is None else ~is_padding
    stored = stored[where]
    values, possible = _modality_values(dataset, stored, bits)
    # A task's range is in units that rise with brightness, so the inversion comes first. A file's own window is in the
    # file's units, so the inversion comes last.
    is_mirrored = is_inverted and possible is not None
    rising = sum(possible or ()) - values if is_mirrored else values
    if intensity is not None:
        shown = _in_task_range(rising, intensity, is_ct, remarks)
        if possible and not is_ct and possible[1] - possible[0] < NARROW_SHARE * (intensity[1] - intensity[0]):
            remarks.add(Remark.NARROW)
    elif is_ct:  # a window would give the same tissue another grey at each site
        shown = scale_greys(values, HOUNSFIELD_RANGE, remarks)
    else:
        shown = scale_greys(*_own_range(dataset, stored, values, possible, remarks), remarks)
    if is_mirrored and possible and _has_unused_bits(dataset, stored, bits):
        _note_shift(possible, intensity, remarks)
    levels[where] = np.invert(shown) if is_inverted and not (intensity and is_mirrored) else shown
    return levels, _extent(rising, bits, is_ct, remarks) if intensity is None else None


def first_version(
    dataset: Dataset, stored: NDArray[Any], intensity: Intensity | None, remarks: set[Remark]
) -> Displayed:
    """As released in 0.3.0: it inverts within the task's range, ignores padding, and has pydicom's lookup tables."""
    bits, photometric = _bits(dataset), dataset.PhotometricInterpretation
    if photometric == "PALETTE COLOR":
        stored = apply_color_lut(stored, dataset)[..., :3]
        bits = min(dataset.RedPaletteColorLookupTableDescriptor[2], 8 * stored.itemsize)
    intensity = _applicable(intensity, stored, bits, remarks)
    if stored.ndim == 3:
        return to_uint8(stored, (0, 2**bits - 1)), None
    source, is_ct = _functional_group(dataset, _TRANSFORM), dataset.get("Modality") == "CT" and bits > 8
    values = apply_modality_lut(stored, source) if source.get("ModalityLUTSequence") else _rescaled(source, stored)
    if intensity is not None:
        levels = _in_task_range(values, intensity, is_ct, remarks)
    elif is_ct:
        levels = scale_greys(values, HOUNSFIELD_RANGE, remarks)
    elif window := _window(dataset, values):
        levels = scale_greys(*window, remarks)
    elif dataset.get("VOILUTSequence"):
        white = 2 ** dataset.VOILUTSequence[0].LUTDescriptor[2] - 1
        levels = scale_greys(apply_voi(values.astype(np.int32), dataset), (0, white), remarks)
    else:
        levels = scale_greys(stored, _stored_range(stored, bits, remarks), remarks)
    extent = _extent(values, bits, is_ct, remarks) if intensity is None else None
    return np.invert(levels) if photometric == "MONOCHROME1" else levels, extent


def _bits(dataset: Dataset) -> int:
    return int(dataset.get("BitsStored") or dataset.BitsAllocated)


def _applicable(intensity: Intensity | None, stored: NDArray[Any], bits: int, remarks: set[Remark]) -> Intensity | None:
    """The task's range, unless the image has colour or 8 bits."""
    if intensity is not None and (stored.ndim == 3 or bits <= 8):
        remarks.add(Remark.UNSCALED)
        return None
    return intensity


def _in_task_range(values: NDArray[Any], intensity: Intensity, is_ct: bool, remarks: set[Remark]) -> NDArray[np.uint8]:
    levels = scale_greys(values, intensity, remarks)
    if not is_ct and Remark.CLIPPED not in remarks and np.mean(values > intensity[1]) > SATURATED_SHARE:
        remarks.add(Remark.SATURATED)
    return levels


def _has_unused_bits(dataset: Dataset, stored: NDArray[Any], bits: int) -> bool:
    """Whether the header seems to declare more stored bits than the device has."""
    if bits <= 8 or _functional_group(dataset, _TRANSFORM).get("ModalityLUTSequence"):
        return False
    low, high = value_extent(stored)
    return bool(0 <= low < high < 2 ** (bits - UNUSED_BITS))


def _note_shift(possible: Intensity, intensity: Intensity | None, remarks: set[Remark]) -> None:
    """Record that inversion within too many bits moves an image's values away from those of other devices.

    The remark replaces those on its symptoms, whose advice is another range. A range that was chosen for the moved
    values needs no remark.
    """
    if intensity is None:
        remarks.add(Remark.SHIFTS_IN_RANGE)
    elif Remark.CLIPPED in remarks or intensity[0] < sum(possible) / 2:
        remarks -= {Remark.CLIPPED, Remark.SATURATED, Remark.FLAT}
        remarks.add(Remark.SHIFTED)


def _extent(values: NDArray[Any], bits: int, is_ct: bool, remarks: set[Remark]) -> Intensity | None:
    """Record how an image of more than 8 bits was scaled without a task's range, so that one can be drafted."""
    if bits > 8 and remarks.isdisjoint((Remark.TWELVE_BIT, Remark.SIXTEEN_BIT)):
        remarks.add(Remark.HOUNSFIELD if is_ct else Remark.OWN_HEADER)
    return value_extent(values) if bits > 8 and not is_ct else None


def _is_inverted(dataset: Dataset) -> bool:
    """Whether the lowest value is white. Presentation LUT Shape takes precedence, as in DCMTK."""
    shape = dataset.get("PresentationLUTShape")
    if shape in ("IDENTITY", "INVERSE"):
        return bool(shape == "INVERSE")
    return bool(dataset.PhotometricInterpretation == "MONOCHROME1")


def _padding(dataset: Dataset, stored: NDArray[Any]) -> NDArray[np.bool_] | None:
    """The pixels that are not part of the image (C.7.5.1.1.2); None if there are none."""
    value, limit = dataset.get("PixelPaddingValue"), dataset.get("PixelPaddingRangeLimit")
    if not isinstance(value, int) or stored.dtype.kind == "f":
        return None
    # Devices confuse the types US and SS here, so the pixels decide the sign.
    ends = [_word(end, is_signed=stored.dtype.kind == "i") for end in (value, limit) if isinstance(end, int)]
    is_padding = (stored >= min(ends)) & (stored <= max(ends))
    return is_padding if is_padding.any() else None


def _word(number: int, *, is_signed: bool) -> int:
    """The value of a number's lowest 16 bits."""
    return (number + 2**15) % 2**16 - 2**15 if is_signed else number % 2**16


def _modality_values(dataset: Dataset, stored: NDArray[Any], bits: int) -> tuple[NDArray[Any], Intensity | None]:
    """The output of the modality transform (C.11.1), and its possible range unless the pixels are floats."""
    source = _functional_group(dataset, _TRANSFORM)
    if source.get("ModalityLUTSequence"):
        item = source.ModalityLUTSequence[0]
        values, depth = _look_up(dataset, item.LUTDescriptor, item.LUTData, stored, is_signed=stored.dtype.kind == "i")
        return values.astype(np.float32), (0, 2**depth - 1)
    if stored.dtype.kind == "f":
        return _rescaled(source, stored), None
    low, high = sorted(_rescaled(source, np.array(_bit_range(stored, bits))).tolist())
    return _rescaled(source, stored), (low, high)


def _rescaled(source: Dataset, stored: NDArray[Any]) -> NDArray[Any]:
    """Apply slope and intercept. Unlike pydicom's function, this takes empty elements and needs half the memory."""
    values = stored.astype(np.float32)
    values *= float(source.get("RescaleSlope") or 1)
    values += float(source.get("RescaleIntercept") or 0)
    return values


def _own_range(
    dataset: Dataset, stored: NDArray[Any], values: NDArray[Any], possible: Intensity | None, remarks: set[Remark]
) -> tuple[NDArray[Any], Intensity]:
    """Values and range by the file's first window, else its VOI lookup table (C.11.2), else its bit depth."""
    if window := _window(dataset, values):
        return window
    if (item := _voi_table(dataset)) is not None:
        is_signed = possible is None or possible[0] < 0
        shown, depth = _look_up(dataset, item.LUTDescriptor, item.LUTData, values, is_signed=is_signed)
        return shown, (0, 2**depth - 1)
    source = _functional_group(dataset, _TRANSFORM)
    if source.get("ModalityLUTSequence") and possible is not None:
        return values, possible
    low, high = _stored_range(stored, _bits(dataset), remarks)
    if float(source.get("RescaleSlope") or 1) < 0:
        return -stored.astype(np.float32), (-high, -low)
    return stored, (low, high)


def _voi_table(dataset: Dataset) -> Dataset | None:
    items = _functional_group(dataset, _VOI).get("VOILUTSequence") or dataset.get("VOILUTSequence")
    return items[0] if items else None


def _palette_colours(dataset: Dataset, stored: NDArray[Any]) -> tuple[NDArray[Any], int]:
    """The RGB values, (height, width, 3), and their bits (C.7.6.3.1.5)."""
    descriptor = dataset.RedPaletteColorLookupTableDescriptor
    if "RedPaletteColorLookupTableData" not in dataset:  # a segmented palette
        colours = apply_color_lut(stored, dataset)[..., :3]
        return colours, min(descriptor[2], 8 * colours.itemsize)
    tables = (dataset[f"{colour}PaletteColorLookupTableData"].value for colour in _COLOURS)
    parts = [_look_up(dataset, descriptor, table, stored, is_signed=stored.dtype.kind == "i") for table in tables]
    return np.stack([values for values, _ in parts], axis=-1), max(depth for _, depth in parts)


def _look_up(
    dataset: Dataset, descriptor: Any, data: Any, values: NDArray[Any], *, is_signed: bool
) -> tuple[NDArray[Any], int]:
    """Apply a lookup table, and return its output and that output's bits.

    pydicom's functions hold the index in the entries' type, and read palettes in the machine's byte order.

    Args:
        dataset: the file, for its byte order.
        descriptor: the number of entries, the first input value, and the bits of an entry.
        data: 16-bit words, as bytes or as numbers. A word holds one entry, or two of 8 bits.
        values: inputs outside the table get its first or last entry.
        is_signed: whether inputs can be negative, which gives the first input value its sign.
    """
    count, first, depth = descriptor[0] % 2**16 or 2**16, _word(descriptor[1], is_signed=is_signed), descriptor[2]
    if isinstance(data, bytes):
        words = np.frombuffer(data, "<u2" if dataset.file_meta.TransferSyntaxUID.is_little_endian else ">u2")
    else:
        words = np.ravel(data)
    table: NDArray[Any] = words.astype("<u2")
    if len(table) < count and len(table) == (count + 1) // 2:
        table, depth = table.view(np.uint8), 8
    if len(table) < count or not 1 <= depth <= 16:
        raise ValueError("the table does not match its descriptor")
    index = np.clip(np.nan_to_num(values.astype(np.float32) - first), 0, count - 1).astype(np.uint16)
    return table[index], depth if table[:count].max() < 2**depth else 16


def _functional_group(dataset: Dataset, name: str) -> Dataset:
    """The item in which an enhanced object keeps attributes that other objects have at the top level."""
    for groups in ("PerFrameFunctionalGroupsSequence", "SharedFunctionalGroupsSequence"):
        if dataset.get(groups) and dataset[groups][0].get(name):
            item: Dataset = dataset[groups][0][name][0]
            return item
    return dataset


def _window(dataset: Dataset, values: NDArray[Any]) -> tuple[NDArray[Any], Intensity] | None:
    """Values and range by the file's first window (C.11.2.1.2); None without one."""
    source = _functional_group(dataset, _VOI)
    centre, width = (float(np.ravel(source.get(name) or 0)[0]) for name in ("WindowCenter", "WindowWidth"))
    if not (width > 0 and math.isfinite(centre + width)):
        return None
    function = source.get("VOILUTFunction")
    if function == "SIGMOID":
        return np.tanh(2 * (values - centre) / width), (-1, 1)
    span = width if function == "LINEAR_EXACT" or width <= 1 else width - 1
    return values, (centre - width / 2, centre - width / 2 + span)


def _stored_range(stored: NDArray[Any], bits: int, remarks: set[Remark]) -> Intensity:
    if bits > 16:
        raise UnsupportedImage(f"is DICOM with {bits}-bit pixels and no window: set `intensity` in the task")
    # With 16 bits, many devices state the size of the container.
    return default_range(stored, remarks) if bits == 16 else _bit_range(stored, bits)


def _bit_range(stored: NDArray[Any], bits: int) -> Intensity:
    low = -(2 ** (bits - 1)) if stored.dtype.kind == "i" else 0
    return low, low + 2**bits - 1
