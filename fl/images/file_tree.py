"""The files of a folder of images, or of an archive of one, one after the other.

Here belongs where files lie and how they are got at; what is in them is for others. An archive is read in memory:
nothing is unpacked to disk, so its names can't escape from anywhere; sizes and counts are bounded.
"""

import os
import zipfile
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path, PurePosixPath

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.support.archives import ARCHIVE_FAILURES, Member, tar_members, zip_members
from bflnode.fl.support.progress import SYSTEM_NAMES, Progress, silent

from .file import IMAGE_SUFFIXES
from .formats import REMEDIES, SIGNATURE_SIZE, full_suffix, is_dicom, refuse_unsupported
from .pixels import PARSER_FAILURES

MAX_IMAGE_FILE_SIZE = 64 * 2**20
"""Bytes of one image file: photographs have 10 MiB."""

MAX_ARCHIVE_SIZE = 256 * 2**30
"""Bytes of an archive once unpacked: ends the reading of a bomb."""

MAX_FILES = 4_000_000
"""Entries of a folder or an archive: the largest dataset with one annotation file per image."""

MAX_NAMES_SIZE = 2**28
"""Characters of all paths in an archive, which are held in memory."""

MAX_SKIPPED_SIZE = 2**28
"""Bytes of oversized images that are unpacked only to get past them in a tar archive: about a second's work."""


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


def list_files(path: Path) -> tuple[list[PurePosixPath], list[PurePosixPath]]:
    """The sorted paths of the images, including DICOM files of any name, and of the other files; see `files_of`."""
    images: set[PurePosixPath] = set()
    others = []
    for name, member in _members(path, silent):
        if name in images:
            raise DatasetError(f"{path} has {printable(str(name))} twice: pack the archive again")
        if _has_image(name, member):
            images.add(name)
        else:
            others.append(name)
    return sorted(images, key=lambda name: name.parts), sorted(others)


def read_files(path: Path, names: Collection[PurePosixPath], progress: Progress = silent) -> Iterator[File]:
    """Read a set of the files that `list_files` found, in storage order."""
    if names:
        yield from (_read(name, member) for name, member in _members(path, progress) if name in names)


def is_image_file(path: Path) -> bool:
    """Whether a path is a single image, by its suffix or by DICOM's signature."""
    return not path.is_dir() and _has_image(PurePosixPath(path.name), _on_disk(path, path.name))


def _has_image(name: PurePosixPath, member: Member) -> bool:
    if _is_image(name):
        return True
    try:
        return member.read is not None and full_suffix(name) not in REMEDIES and is_dicom(member.read(SIGNATURE_SIZE))
    except (*ARCHIVE_FAILURES, *PARSER_FAILURES):
        return False


def _read(name: PurePosixPath, member: Member) -> File:
    if member.read is None:
        return File(name, fault="is missing or not a regular file")
    if fault := _size_fault(member.size_bytes):
        return File(name, fault=fault)
    try:
        return File(name, member.read(member.size_bytes))
    except OSError as error:
        return File(name, fault=f"cannot be read ({error.strerror or printable(str(error))})")
    except (*ARCHIVE_FAILURES, *PARSER_FAILURES) as error:
        return File(name, fault=f"cannot be unpacked ({printable(str(error))})")


def _members(path: Path, progress: Progress) -> Iterator[tuple[PurePosixPath, Member]]:
    if path.is_dir():
        yield from _members_of_folder(path, progress)
    elif is_image_file(path):
        yield PurePosixPath(path.name), _on_disk(path, path.name)
    else:
        refuse_unsupported(path)
        yield from _members_of_archive(path, progress)


def _on_disk(path: Path, name: str) -> Member:
    try:
        return Member(name, path.stat().st_size, partial(_read_start, path) if path.is_file() else None)
    except OSError:
        return Member(name, 0, None)


def _read_start(path: Path, size: int) -> bytes:
    with path.open("rb") as file:
        return file.read(size)


def _is_systems(name: str) -> bool:
    return name.startswith(".") or name.lower() in SYSTEM_NAMES


def _is_image(path: PurePosixPath) -> bool:
    return path.suffix.lower() in IMAGE_SUFFIXES


def _members_of_folder(folder: Path, progress: Progress) -> Iterator[tuple[PurePosixPath, Member]]:
    paths = sorted(islice(_below(folder, ()), MAX_FILES + 1), key=lambda path: path.parts)
    if len(paths) > MAX_FILES:
        raise DatasetError(f"{folder} has over {MAX_FILES} files: use fewer")
    _refuse_unreachable(folder, [path for path in paths if _is_image(PurePosixPath(path)) or path.is_symlink()])
    for done, path in enumerate(paths):
        progress(done, len(paths))
        name = "/".join(path.parts[len(folder.parts) :])
        yield PurePosixPath(name), _on_disk(path, name)
    progress(len(paths), len(paths))


def _refuse_unreachable(folder: Path, paths: list[Path]) -> None:
    """Refuse unreadable images, and broken links, each of which may stand for a whole folder of images."""
    found = [path for path in paths if not os.access(path, os.R_OK)]
    if not found:
        return
    named = [printable(path.relative_to(folder).as_posix()) for path in found[:MAX_NAMED]]
    more = f" and {len(found) - MAX_NAMED} more" if len(found) > MAX_NAMED else ""
    link = next((path for path in found if path.is_symlink()), None)
    cause = "check their permissions"
    if link is not None:
        cause = f"links are broken, such as the link to {printable(str(link.readlink()))}: is that disk mounted?"
    kind = "images" if all(_is_image(PurePosixPath(path)) for path in found) else "files or folders"
    raise DatasetError(f"{folder}: {len(found)} {kind} cannot be read, {cause} ({', '.join(named)}{more})")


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


def _members_of_archive(path: Path, progress: Progress) -> Iterator[tuple[PurePosixPath, Member]]:
    kind = "tar"
    try:
        with path.open("rb") as file:
            if file.peek(4).startswith(_ZIP_STARTS):
                kind = "zip"
                with zipfile.ZipFile(file, metadata_encoding="utf-8") as archive:
                    members = list(_checked(path, zip_members(archive)))
                    whole = len(members)
                    for done, found in enumerate(members):
                        progress(done, whole)
                        yield found
            else:
                whole = path.stat().st_size
                for found in _skippable(path, _checked(path, tar_members(file))):
                    progress(file.tell(), whole)
                    yield found
        progress(whole, whole)
    except DatasetError:
        raise
    except UnicodeError as error:
        raise DatasetError(
            f"{path} has names that are not text in UTF-8: pack it again with UTF-8 names (in 7-Zip, with the "
            "parameter cu=on), or unpack it on the system that made it and give the folder"
        ) from error
    except (*ARCHIVE_FAILURES, *PARSER_FAILURES) as error:
        why = printable(str(error))
        raise DatasetError(f"{path} cannot be read as a {kind} archive ({why}): get or pack the file again") from error


def _skippable(path: Path, members: Iterable[tuple[PurePosixPath, Member]]) -> Iterator[tuple[PurePosixPath, Member]]:
    """Refuse a tar archive whose oversized images unpack to far more than its own size."""
    allowance = MAX_SKIPPED_SIZE + 4 * path.stat().st_size
    for name, member in members:
        if (fault := _size_fault(member.size_bytes)) and _is_image(name):
            allowance -= member.size_bytes
            if allowance < 0:
                raise DatasetError(f"{path}: {printable(str(name))} {fault}, or pack the archive without it")
        yield name, member


def _checked(path: Path, members: Iterable[Member]) -> Iterator[tuple[PurePosixPath, Member]]:
    """Enforce an archive's limits from its headers, and skip folders and system files."""
    unpacked = names_size = 0
    for count, member in enumerate(members, 1):
        unpacked += member.size_bytes
        names_size += len(member.name)
        if count > MAX_FILES or names_size > MAX_NAMES_SIZE:
            raise DatasetError(f"{path} has over {MAX_FILES} files or {MAX_NAMES_SIZE} characters of names: use fewer")
        name = _checked_name(path, member.name, unpacked)
        if member.name.endswith("/") or any(map(_is_systems, name.parts)):
            continue
        member.name.encode()  # raises `UnicodeError` for the surrogates in which tarfile keeps invalid bytes
        if member.read is None and _is_image(name):
            raise DatasetError(
                f"{path}: {printable(str(name))} is not a regular file: pack it again with links resolved (tar -h)"
            )
        yield name, member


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
