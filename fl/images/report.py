"""Messages of bounded length about images that were left out or lost contrast."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath

from bflnode.fl.data.samples import printable

from .formats import REMEDIES, full_suffix
from .intensity import FEW_LEVELS, HEAVY_CLIPPING, MAX_OUTLIER_SHARE, NARROW_SHARE, SATURATED_SHARE, Remark

MAX_EXAMPLES = 3
"""Files named for one cause."""

MAX_LISTED = 30
"""Up to so many unreadable images are all named, if most images are readable."""

MAX_CAUSES = 10
"""Causes, or kinds of file, in one message."""

IDENTIFYING = frozenset({Remark.BURNED_IN, Remark.SCREENSHOT})
"""The remarks on images whose pixels may show the patient's name."""

_SET_RANGE = "set `intensity = [low, high]` in the task to the values for black and white"

_GIVE_RANGE = "give `model predict` the range of the training images, such as --intensity 0 65535"

_REMOVE = "remove them, unless the model is meant for such images"

_UNUSED_BITS = "are inverted (MONOCHROME1) and declare more stored bits than their values use"

_CORRECT_BITS = "correct Bits Stored and High Bit in the files"

_WARNINGS = {
    Remark.SHIFTED: (
        f"{_UNUSED_BITS}, so the inversion shifts their values and they lose their contrast in the task's range",
        f"use a task without `intensity`, in which each file's window applies, or {_CORRECT_BITS}",
    ),
    Remark.OUTLIERS: (
        "have some values outside the default range 0 to 4095, which are clipped",
        f"{_SET_RANGE}, or {_GIVE_RANGE}",
    ),
    Remark.CLIPPED: (f"have over {HEAVY_CLIPPING * 100:.0f} % of their pixels clipped to black or white", _SET_RANGE),
    Remark.SATURATED: (
        f"have over {SATURATED_SHARE * 100:.0f} % of their pixels above the task's `intensity`",
        "unless that is intended, use a task with a wider range",
    ),
    Remark.FLAT: (f"keep at most {FEW_LEVELS} grey levels", _SET_RANGE),
    Remark.UNSCALED: (
        "have 8 bits or colour, so the task's `intensity` does not apply",
        "check that they were exported with that range",
    ),
    Remark.FIRST_FRAME: ("have further frames or smaller pages, which are ignored", "export those that you need"),
    Remark.BURNED_IN: ("declare burned-in text, which can identify the patient", "mask it before you train"),
    Remark.NARROW: (
        f"store too few bits to fill {NARROW_SHARE * 100:.0f} % of the task's `intensity`, so they are darker than "
        "images of devices that fill it",
        "use a task with a narrower range, or without one, in which each file's window applies",
    ),
    Remark.POLARITY: (
        "have a Presentation LUT Shape that contradicts their photometric interpretation",
        "check in a viewer that they are not negatives",
    ),
    Remark.LOCALISER: ("are localisers (scouts), not slices", _REMOVE),
    Remark.SCREENSHOT: ("are screenshots or dose reports, not slices, and often show the patient's name", _REMOVE),
    Remark.OVERLAY: ("are segmentations or dose maps, not slices, and can give away the class", _REMOVE),
    Remark.MISREAD: (
        "are read with a known fault in DICOM polarity, padding or lookup tables, because the task has input version 1",
        "for correct pixels, train in a new task on a chain of edition 5 or later",
    ),
}

_NOTES = {
    Remark.LOCALISER: "a localiser, not a slice",
    Remark.SCREENSHOT: "a screenshot or dose report, not a slice",
    Remark.OVERLAY: "a segmentation or dose map, not a slice",
    Remark.MISREAD: "read with a known DICOM fault of input version 1, as in this model's training",
    Remark.NARROW: "has too few bits to fill the model's intensity range",
    Remark.SHIFTED: "inverted within more stored bits than it uses, which shifts it in the model's intensity range",
}
"""Remarks that are repeated beside an image's prediction."""


def prediction_notes(
    remarks: Mapping[Remark, Sequence[PurePosixPath]], names: Sequence[str]
) -> dict[int, tuple[str, ...]]:
    """The reasons to distrust predictions, by the image's index in `names`."""
    indices, notes = {name: index for index, name in enumerate(names)}, dict[int, tuple[str, ...]]()
    for remark, note in _NOTES.items():
        for path in remarks.get(remark, ()):
            if (index := indices.get(str(path))) is not None:
                notes[index] = (*notes.get(index, ()), note)
    return notes


def examples(items: Sequence[object], limit: int = MAX_EXAMPLES, separator: str = ", ") -> str:
    """The first items, and the number of the others."""
    return _joined([printable(str(item)) for item in items[:limit]], len(items), separator)


def _joined(shown: Sequence[str], count: int, separator: str) -> str:
    return separator.join(shown) + (f" and {count - len(shown)} more" if count > len(shown) else "")


def describe_left_out(
    others: Sequence[PurePosixPath],
    copies: Mapping[PurePosixPath, PurePosixPath],
    unread: Mapping[PurePosixPath, str],
    images: int = 0,
) -> str:
    """Files that are not images, copies with their originals, and unreadable images by cause; empty without any."""
    counts = Counter(full_suffix(name) or f"called {name.name}" for name in others)
    kinds = sorted(counts, key=lambda kind: (kind not in REMEDIES, -counts[kind], kind))
    parts = [
        f"{counts[kind]} {printable(kind)}" + (f" ({REMEDIES[kind]})" if kind in REMEDIES else "")
        for kind in kinds[:MAX_CAUSES]
    ]
    if rest := sum(counts[kind] for kind in kinds[MAX_CAUSES:]):
        parts.append(f"{rest} other files")
    if copies:
        pairs = [f"{name} of {original}" for name, original in sorted(copies.items())]
        parts.append(f"{len(pairs)} {'copy' if len(pairs) == 1 else 'copies'}: {examples(pairs, MAX_CAUSES, '; ')}")
    by_cause: dict[str, list[PurePosixPath]] = {}
    for name, cause in sorted(unread.items()):
        by_cause.setdefault(cause, []).append(name)
    limit = MAX_LISTED if len(unread) <= min(MAX_LISTED, images) else MAX_EXAMPLES
    causes = [
        f"{'each of ' if len(names) > 1 else ''}{examples(names, limit)} {cause}"
        for cause, names in sorted(by_cause.items(), key=lambda item: -len(item[1]))
    ]
    if causes:
        parts.append(f"{len(unread)} unreadable: {_joined(causes[:MAX_CAUSES], len(causes), '; ')}")
    return ", ".join(parts)


def describe_identifying(names: Sequence[PurePosixPath]) -> str:
    """The `IDENTIFYING` images that were kept out of published samples; empty without any."""
    if not names:
        return ""
    return (
        f"{len(names)} with burned-in text, or screenshots or dose reports, which may show the patient's name and are "
        f"never published ({examples(sorted(names))}): mask the text, and set Burned In Annotation to NO"
    )


def rules_out_range(remarks: Mapping[Remark, Sequence[PurePosixPath]], images: int) -> bool:
    """Whether a task's range would spoil more than a few images. A few may just be overexposed or blank."""
    return len(remarks.get(Remark.SHIFTS_IN_RANGE, ())) > MAX_OUTLIER_SHARE * images


def describe_default_scaling(remarks: Mapping[Remark, Sequence[PurePosixPath]], images: int = 0) -> Iterator[str]:
    """Warn of training images that choose their own range: a site cannot see that another site's images differ."""
    if rules_out_range(remarks, images):
        names = remarks[Remark.SHIFTS_IN_RANGE]
        yield (
            f"{len(names)} images {_UNUSED_BITS} ({examples(names)}), so the inversion would shift their values in a "
            f"common range: keep the task without `intensity`, or {_CORRECT_BITS}"
        )
    elif count := sum(len(remarks.get(one, ())) for one in (Remark.TWELVE_BIT, Remark.SIXTEEN_BIT, Remark.OWN_HEADER)):
        yield (
            f"{count} images of more than 8 bits are each scaled by their own bit depth or DICOM window. For one scale "
            f"at all sites, {_SET_RANGE}"
        )


def describe_unknown_depth(remarks: Mapping[Remark, Sequence[PurePosixPath]]) -> Iterator[str]:
    """Warn of images to predict that were all read as 16-bit; `describe_remarks` covers a mixture."""
    if (wide := remarks.get(Remark.SIXTEEN_BIT)) and not remarks.get(Remark.TWELVE_BIT):
        yield f"the model has no intensity range, and {len(wide)} images were read as 16-bit: {_GIVE_RANGE}"


def describe_remarks(remarks: Mapping[Remark, Sequence[PurePosixPath]], images: int) -> Iterator[str]:
    """One warning for each kind of remark that needs the owner's attention."""
    narrow, wide = remarks.get(Remark.TWELVE_BIT), remarks.get(Remark.SIXTEEN_BIT)
    if narrow and wide:
        yield (
            f"brightness is not comparable between {len(narrow)} images read as 12-bit ({examples(narrow)}) and "
            f"{len(wide)} read as 16-bit ({examples(wide)}): {_SET_RANGE}, or {_GIVE_RANGE}"
        )
    for remark, (finding, remedy) in _WARNINGS.items():
        if names := remarks.get(remark):
            yield f"{len(names)} of {images} images {finding} ({examples(names)}): {remedy}"
