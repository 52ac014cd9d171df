"""Saves the owner's answers about a table in its column mapping file."""

from collections.abc import Iterable
from pathlib import Path

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.fl.tables.schemas.mapping import MAX_BYTES, ColumnMapping, parse_mapping
from bflnode.storage.durable import atomic_file

_TITLE = "# Column mapping file for {name}. The node never sends it to other members.\n"


def add_to_mapping(path: Path, lines: Iterable[str]) -> ColumnMapping:
    """Add lines to a file of answers, or begin one; what stands there stays.

    Raises:
        DatasetError: a line contradicts what stands there, or the disk is at fault; nothing is written then.
    """
    try:
        before = read_text(path, MAX_BYTES) if path.exists() else _TITLE.format(name=path.stem)
        separator = "" if before.endswith("\n") or not before else "\n"
        content = before + separator + "".join(f"{line}\n" for line in lines)
        mapping = parse_mapping(content.encode(), path)
        with atomic_file(path, is_private=True) as file:
            file.write(content.encode())
    except OSError as error:
        raise DatasetError(f"cannot write {path}: {error.strerror}: name another file with --answers") from error
    except TextFileError as error:
        raise DatasetError(f"{path} {error}") from error
    return mapping
