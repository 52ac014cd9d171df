"""Recognising DICOM files, and naming the image formats that cannot be read together with the next step."""

from pathlib import PurePath

from bflnode.fl.data.samples import DatasetError

DICOM_SUFFIXES = frozenset({".dcm", ".dicom", ".ima"})

SIGNATURE_SIZE = 132
"""Bytes that identify a DICOM file: a preamble of 128, then `DICM` (DICOM PS3.10, section 7.1)."""

EXPORT_SLICES = "export the slices that you need as single images"

_VOLUMES = {
    "NIfTI": (".nii", ".nii.gz"),
    "NRRD": (".nrrd", ".nhdr"),
    "MetaImage": (".mha", ".mhd"),
    "Analyze": (".img", ".img.gz"),
    "MINC": (".mnc",),
    "FreeSurfer": (".mgh", ".mgz"),
    "microscopy": (".czi", ".nd2", ".lif", ".lsm", ".mrc"),
}

REMEDIES = {
    **{suffix: f"{name} volumes: {EXPORT_SLICES}" for name, suffixes in _VOLUMES.items() for suffix in suffixes},
    **dict.fromkeys((".svs", ".ndpi", ".mrxs", ".scn", ".vsi"), "whole-slide images: export tiles as .png"),
    **dict.fromkeys((".mp4", ".avi", ".mov", ".mkv"), "videos: export the frames that you need as .png"),
    **dict.fromkeys((".heic", ".heif"), "install bflnode[heic], or convert them to .jpg or .png"),
    **dict.fromkeys(
        (".avif", ".jp2", ".jxl", ".dng", ".cr2", ".cr3", ".nef", ".arw", ".psd", ".svg", ".tga"),
        "convert them to .jpg or .png",
    ),
    ".dcm.gz": "gzipped DICOM: unpack them with gunzip",
}
"""The next step for each suffix of an unsupported image format."""


class UnsupportedImage(ValueError):
    """A decoder's reason to refuse a file, as the rest of a sentence that starts with the file's name."""


def is_dicom(start: bytes) -> bool:
    """Whether a file starts like DICOM. Files without a preamble start with an early element of group 0008."""
    return start[128:SIGNATURE_SIZE] == b"DICM" or (start[:2] == b"\x08\0" and start[3:4] == b"\0" and start[2] <= 0x16)


def full_suffix(path: PurePath) -> str:
    """The suffix in lower case, including the one before `.gz`."""
    return "".join(path.suffixes[-2:] if path.suffix.lower() == ".gz" else path.suffixes[-1:]).lower()


def refuse_unsupported(path: PurePath) -> None:
    """Raise `DatasetError` for a file whose name shows an unsupported image format."""
    suffix = full_suffix(path)
    if suffix in REMEDIES:
        raise DatasetError(f"{path}: {suffix} files cannot be read ({REMEDIES[suffix]})")
