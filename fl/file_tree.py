"""The files of a folder of images, or of an archive of one, one after the other.

Here belongs where files lie and how they are got at; what is in them is for others. An archive is read in memory:
nothing is unpacked to disk, so its names can't escape from anywhere; sizes and counts are bounded.
"""

import lzma
import os
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from .image_file import IMAGE_SUFFIXES, PARSER_FAILURES
from .samples import DatasetError, printable

MAX_IMAGE_FILE_SIZE = 64 * 2**20
"""Bytes of one image file: photographs have 10 MiB."""

MAX_ARCHIVE_SIZE = 256 * 2**30
"""Bytes of an archive once unpacked: ends the reading of a bomb."""

SYSTEM_NAMES = frozenset(
    {
        *("thumbs.db", "ehthumbs.db", "desktop.ini", "$recycle.bin", "system volume information"),
        *("lost+found", "__macosx", "@eadir"),
    }
)
"""Files and folders, in small letters, that systems put among people's own; the others that they put are hidden."""

Progress = Callable[[int, int], None]
"""Called with how much is read, and how much there is."""


def silent(_done: int, _whole: int) -> None:
    """Progress that nobody looks at."""


MAX_NAMED = 100
"""Files that a message names one by one."""

_ZIP_STARTS = (b"PK\x03\x04", b"PK\x05\x06")


@dataclass(frozen=True, slots=True)
class File:
    """One file.

    Attributes:
        path: relative to the folder or archive.
        content: empty where its name isn't that of an image, or where it can't be read.
        fault: why it can't be read, after its name in a sentence.
    """

    path: PurePosixPath
    content: bytes = b""
    fault: str = ""

    @property
    def is_image(self) -> bool:
        """Whether it is called like an image that can be read."""
        return _is_image(self.path)


def files_of(path: Path, progress: Progress) -> Iterator[File]:
    """The files of a folder, or of a .zip, .tar, .tar.gz, .tar.bz2 or .tar.xz, but hidden ones and the system's.

    Links are followed, in archives they are refused.

    Raises:
        DatasetError: the folder can't be listed, or the archive is damaged, too large or leads out of itself.
    """
    found = _files_of_folder(path, progress) if path.is_dir() else _files_of_archive(path, progress)
    return (file for file in found if not any(map(_is_systems, file.path.parts)))


def _is_systems(name: str) -> bool:
    return name.startswith(".") or name.lower() in SYSTEM_NAMES


def _is_image(path: PurePosixPath) -> bool:
    return path.suffix.lower() in IMAGE_SUFFIXES


def _files_of_folder(folder: Path, progress: Progress) -> Iterator[File]:
    paths = sorted(_below(folder, ()))
    _refuse_unreachable(folder, [path for path in paths if _is_image(PurePosixPath(path))])
    for done, path in enumerate(paths):
        progress(done, len(paths))
        name = PurePosixPath(path.relative_to(folder).as_posix())
        if not _is_image(name):
            yield File(name)
            continue
        try:
            fault = _size_fault(path.stat().st_size)
            yield File(name, b"" if fault else path.read_bytes(), fault)
        except OSError as error:
            yield File(name, fault=f"cannot be read ({error.strerror})")
    progress(len(paths), len(paths))


def _refuse_unreachable(folder: Path, images: list[Path]) -> None:
    """Name all images that are somewhere else or somebody else's: they aren't broken, and a person can get at them."""
    found = [path for path in images if not os.access(path, os.R_OK)]
    if not found:
        return
    named = [printable(path.relative_to(folder).as_posix()) for path in found[:MAX_NAMED]]
    more = f" and {len(found) - MAX_NAMED} more" if len(found) > MAX_NAMED else ""
    link = next((path for path in found if path.is_symlink()), None)
    cause = "check their permissions"
    if link is not None:
        cause = f"links are broken, such as the link to {printable(str(link.readlink()))}: is that disk mounted?"
    raise DatasetError(f"{folder}: {len(found)} images cannot be read, {cause} ({', '.join(named)}{more})")


def _below(folder: Path, above: tuple[Path, ...]) -> Iterator[Path]:
    """What isn't a folder, at any depth; a link to a folder that it lies in isn't followed."""
    real = folder.resolve()
    if real in above:
        return
    try:
        with os.scandir(folder) as entries:
            found = [(Path(entry.path), entry.is_dir()) for entry in entries if not _is_systems(entry.name)]
    except OSError as error:
        raise DatasetError(f"{folder} cannot be read ({error.strerror}): check its permissions") from error
    for path, is_folder in found:
        if is_folder:
            yield from _below(path, (*above, real))
        else:
            yield path


def _files_of_archive(path: Path, progress: Progress) -> Iterator[File]:
    kind = "tar"
    try:
        with path.open("rb") as file:
            if file.read(4) in _ZIP_STARTS:
                kind = "zip"
        yield from _files_of_zip(path, progress) if kind == "zip" else _files_of_tar(path, progress)
    except DatasetError:
        raise
    except (tarfile.TarError, zipfile.BadZipFile, zlib.error, lzma.LZMAError, *PARSER_FAILURES) as error:
        why = printable(str(error))
        raise DatasetError(f"{path} cannot be read as a {kind} archive ({why}): get or pack the file again") from error


def _files_of_tar(path: Path, progress: Progress) -> Iterator[File]:
    unpacked, size_bytes = 0, path.stat().st_size
    with path.open("rb") as packed, tarfile.open(fileobj=packed, mode="r|*") as archive:
        for member in archive:
            progress(packed.tell(), size_bytes)
            unpacked += member.size
            name = _checked_name(path, member.name, unpacked)
            if member.isdir():
                continue
            if not _is_image(name):
                yield File(name)
                continue
            if not member.isreg():
                raise DatasetError(
                    f"{path}: {printable(str(name))} is not a regular file: pack it again with links resolved (tar -h)"
                )
            fault, reader = _size_fault(member.size), archive.extractfile(member)
            assert reader is not None, "extractfile gives a reader for every plain file"
            yield File(name, b"" if fault else reader.read(), fault)
    progress(size_bytes, size_bytes)


def _files_of_zip(path: Path, progress: Progress) -> Iterator[File]:
    unpacked = 0
    with zipfile.ZipFile(path) as archive:
        members = archive.infolist()
        for done, member in enumerate(members):
            progress(done, len(members))
            unpacked += member.file_size
            # Old programs for Windows write backslashes.
            name = _checked_name(path, member.filename.replace("\\", "/"), unpacked)
            if member.is_dir():
                continue
            if not _is_image(name):
                yield File(name)
                continue
            fault = _size_fault(member.file_size)
            try:
                content = b"" if fault else archive.read(member)
            except (zipfile.BadZipFile, zlib.error, lzma.LZMAError, *PARSER_FAILURES) as error:
                content, fault = b"", f"cannot be unpacked ({printable(str(error))})"
            yield File(name, content, fault)
        progress(len(members), len(members))


def _checked_name(path: Path, name: str, unpacked: int) -> PurePosixPath:
    """The name of an archive's member, with which so many bytes are unpacked."""
    if unpacked > MAX_ARCHIVE_SIZE:
        raise DatasetError(f"{path} unpacks to more than {MAX_ARCHIVE_SIZE} bytes: use a smaller archive")
    found = PurePosixPath(name)
    if found.is_absolute() or ".." in found.parts:
        raise DatasetError(f"{path}: {printable(name)} points outside the archive: pack it again with relative names")
    return found


def _size_fault(size_bytes: int) -> str:
    too_large = size_bytes > MAX_IMAGE_FILE_SIZE
    return f"has {size_bytes} bytes, at most {MAX_IMAGE_FILE_SIZE}: scale it down" if too_large else ""
