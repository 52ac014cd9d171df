"""Folder layouts of public datasets, reduced to those of `layout`.

    cat/images/1.png         a wrapper folder, which is not a patient
    train/images/cat/1.png   a wrapper folder, which is not a class
    cat/train/1.png          the split inside each class
    cat/masks/1.png          segmentation masks beside the images

Only a fixed list of names is skipped, and only if a whole level has them. Any other folder in a class is a patient,
because ungrouped images would weaken privacy and inflate scores.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from bflnode.fl.data.class_names import number_of

from .layout import SPLITS, FolderLayout, Placement, infer_layout

IMAGE_FOLDERS = frozenset(
    {"images", "image", "imgs", "img", "pictures", "pics", "photos", "jpegimages", "jpeg", "jpg", "png"}
)
"""Names that only say that a folder has images. `DICOM` is not among them: it usually holds one patient's export."""

MASK_FOLDERS = frozenset(
    {"masks", "mask", "segmentation", "segmentations", "annotations", "labels", "gt", "ground_truth", "groundtruth"}
)
"""Beside one of `IMAGE_FOLDERS`, these hold masks."""

MAX_STEPS = 4
"""Levels that are skipped or moved; public datasets need at most two."""

_MASK_SUFFIX = re.compile(r"[_-](?:mask|segmentation)(?:_\d+)?$", re.IGNORECASE)

_Parts = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class _Step:
    """Removes the wrapper at a level if `depth` folders follow it, or moves a split in front of the level above."""

    level: int
    is_split: bool = False
    depth: int = 0

    def reaches(self, parts: _Parts) -> bool:
        return len(parts) > self.level + self.depth + 1

    def fits(self, parts: _Parts) -> bool:
        folder = parts[self.level].lower()
        if self.is_split:
            return folder in SPLITS
        return folder in IMAGE_FOLDERS or folder == parts[self.level - 1].lower()

    def apply(self, name: PurePosixPath) -> PurePosixPath:
        parts, level = name.parts, self.level
        if not (self.reaches(parts) and self.fits(parts)):
            return name
        above = (*parts[: level - 1], parts[level], parts[level - 1]) if self.is_split else parts[:level]
        return PurePosixPath(*above, *parts[level + 1 :])


@dataclass(frozen=True, slots=True)
class Arrangement:
    """The layout of a folder of images.

    Attributes:
        layout: of the paths after `steps`.
        steps: reduce a path to that layout.
        masks: the images that are masks of others, in the order of their paths.
        skipped: a wrapper folder's path as an example; None if there is none.
    """

    layout: FolderLayout
    steps: tuple[_Step, ...]
    masks: tuple[PurePosixPath, ...]
    skipped: PurePosixPath | None

    def place(self, name: PurePosixPath) -> Placement | None:
        """As `FolderLayout.place`."""
        for step in self.steps:
            name = step.apply(name)
        return self.layout.place(name)

    def __str__(self) -> str:
        if not any(step.is_split for step in self.steps):
            return str(self.layout)
        inner = "<patient>/<image>" if self.layout.has_patients else "<image>"
        return f"<class>/train/{inner} and <class>/test/{inner}"


def infer_arrangement(names: Sequence[PurePosixPath], class_names: Sequence[str]) -> Arrangement:
    """The arrangement of most paths, as in `infer_layout`. A folder that is named after a class is a class."""
    masks = _masks(names, class_names)
    plain, steps, skipped = [name for name in names if name not in masks], list[_Step](), None
    layout = infer_layout(plain, class_names)
    while len(steps) < MAX_STEPS and (step := _next_step(plain, layout, class_names)):
        if skipped is None and not step.is_split:
            example = next(name.parts for name in plain if step.reaches(name.parts))
            skipped = PurePosixPath(*example[step.level - 1 : step.level + 1])
        plain = [step.apply(name) for name in plain]
        layout = infer_layout(plain, class_names)
        steps.append(step)
    return Arrangement(layout, tuple(steps), tuple(name for name in names if name in masks), skipped)


def _next_step(names: Sequence[PurePosixPath], layout: FolderLayout, class_names: Sequence[str]) -> _Step | None:
    level = len(layout.outer) + layout.has_splits
    candidates = [_Step(level + 1)]
    if layout.has_splits:
        candidates.insert(0, _Step(level, depth=1))
    else:
        candidates.append(_Step(level + 1, is_split=True))
    for step in candidates:
        reached = [name.parts for name in names if step.reaches(name.parts)]
        folders = {parts[: step.level + 1] for parts in reached}
        if not reached or not all(map(step.fits, folders)):
            continue
        if step.level == level and any(number_of(folder[-1], class_names) is not None for folder in folders):
            continue
        # Two wrappers side by side, such as jpg/ and png/, could hold the same pictures.
        if step.is_split or len(folders) == len({folder[:-1] for folder in folders}):
            return step
    return None


def _masks(names: Sequence[PurePosixPath], class_names: Sequence[str]) -> set[PurePosixPath]:
    """The images in a mask folder beside an image folder, and files such as `1_mask.png` beside `1.png`."""
    folders = {name.parts[:-1] for name in names}
    folders = {parts[:end] for parts in folders for end in range(1, len(parts) + 1)}
    parents = {parts[:-1] for parts in folders if parts[-1].lower() in IMAGE_FOLDERS}
    roots = {
        parts
        for parts in folders
        if parts[:-1] in parents and parts[-1].lower() in MASK_FOLDERS and number_of(parts[-1], class_names) is None
    }
    inside = {parts for parts in folders if any(parts[:end] in roots for end in range(1, len(parts) + 1))}
    masks = {name for name in names if name.parts[:-1] in inside}
    if suffixed := [name for name in names if _MASK_SUFFIX.search(name.stem)]:
        stems = {(name.parts[:-1], name.stem) for name in names}
        masks |= {name for name in suffixed if (name.parts[:-1], _MASK_SUFFIX.sub("", name.stem)) in stems}
    return masks
