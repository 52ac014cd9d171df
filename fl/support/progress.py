"""What readers of images and of tables share: the progress callback, and the system files that they skip."""

from collections.abc import Callable

SYSTEM_NAMES = frozenset(
    {
        *("thumbs.db", "ehthumbs.db", "desktop.ini", "$recycle.bin", "system volume information"),
        *("lost+found", "__macosx", "@eadir", "dicomdir"),
    }
)
"""Files and folders, in small letters, that systems put among people's own; the others that they put are hidden."""

Progress = Callable[[int, int], None]
"""Called with how much is read, and how much there is."""


class RecordsToEncode(int):
    """The total that an encoder gives to a `Progress`. Readers give plain numbers of files or bytes."""


def silent(_done: int, _whole: int) -> None:
    """Progress that nobody looks at."""
