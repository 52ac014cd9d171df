"""Folder layouts: the split, class and patient that an image's path states.

[outer folders/] [train|val|test/] <class>/ [<patient>/ [any folders/]] <image>
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from bflnode.fl.data.class_names import number_of

SPLITS = {
    **dict.fromkeys(("train", "training"), "train"),
    **dict.fromkeys(("test", "testing", "val", "valid", "validation", "validate"), "test"),
}
"""The part for each lower-case name of a split. Validation images are held out like test images."""


@dataclass(frozen=True, slots=True)
class Placement:
    """An image's class name, part (`train` or `test`) and patient; the last two are empty if nothing states them."""

    class_name: str
    part: str = ""
    patient: str = ""


@dataclass(frozen=True, slots=True)
class FolderLayout:
    """The meaning of each level of folders; `outer` are those around everything, as in an archive of a folder."""

    outer: tuple[str, ...]
    has_splits: bool
    has_patients: bool

    def __str__(self) -> str:
        inner = "<class>/<patient>/<image>" if self.has_patients else "<class>/<image>"
        return f"train/{inner} and test/{inner}" if self.has_splits else inner

    def place(self, name: PurePosixPath) -> Placement | None:
        """The fields parsed from a path, or None if it does not fit the layout."""
        outer = len(self.outer)
        folders = name.parts[outer + self.has_splits : -1]
        if name.parts[:outer] != self.outer or not folders or (len(folders) > 1) != self.has_patients:
            return None
        part = SPLITS.get(name.parts[outer].lower()) if self.has_splits else ""
        return None if part is None else Placement(folders[0], part, folders[1] if self.has_patients else "")


def infer_layout(names: Sequence[PurePosixPath], class_names: Sequence[str]) -> FolderLayout:
    """The layout of most paths. The caller must refuse images that do not fit, so that none outvotes another."""
    depths = Counter(len(name.parts) for name in names)
    depth = max(sorted(depths), key=depths.__getitem__)
    outer: list[str] = []
    while (level := len(outer)) < depth - 2:
        folder, *others = {name.parts[level] for name in names if len(name.parts) > level + 1}
        if others or folder.lower() in SPLITS or number_of(folder, class_names) is not None:
            break
        outer.append(folder)
    has_splits = any(len(name.parts) > level + 2 and name.parts[level].lower() in SPLITS for name in names)
    return FolderLayout(tuple(outer), has_splits, depth > level + has_splits + 2)


def part_in_path(name: PurePosixPath) -> str:
    """The part that the innermost split folder of a path states; empty without one."""
    return next((SPLITS[folder.lower()] for folder in reversed(name.parts[:-1]) if folder.lower() in SPLITS), "")
