"""LevelDB's faults in words for a person, as `errors` does it for the system's.

Only the translation; who opens a database and what is in it is in `chain_store`.
"""

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import plyvel

from .errors import CorruptStore, InUseError, StorageError, from_os_error

START_OVER = (
    "Stop the node, move this folder aside (keep it, and the signer WAL where it is) and start again: the chain is "
    "fetched from peers again. Never run a LevelDB repair on it"
)

_FOOTER_BYTES, _BLOCK_TRAILER_BYTES, _TABLE_MAGIC = 48, 5, (0xDB4775248B80FB57).to_bytes(8, "little")
"""From LevelDB's table format, which has no checksum for the footer."""


@contextmanager
def leveldb_errors(path: Path, doing: str) -> Iterator[None]:
    """Translate LevelDB's errors, which tell their kind only by their text, and the system's.

    Args:
        path: the database's folder.
        doing: what we were doing, as in "writing block 7".

    Raises:
        StorageError: of the kind that fits.
    """
    try:
        yield
    except plyvel.CorruptionError as error:
        raise CorruptStore(path, f"{doing} failed: {_text(error)}", START_OVER) from error
    except plyvel.Error as error:
        raise _translated(path, doing, _text(error)) from error
    except OSError as error:
        raise from_os_error(path, doing, error) from error


def _translated(path: Path, doing: str, text: str) -> StorageError:
    """The error behind a text of LevelDB's, which reads "KIND: FILE: the system's own words".

    A node moves a corrupt chain aside, so an error counts as corruption only with evidence in the files: one is
    missing, or a table is cut short. Any other error may pass, and says nothing about what is stored.
    """
    subject, _, words = text.rpartition(": ")
    number = next((number for number in errno.errorcode if os.strerror(number) == words), 0)
    if subject.endswith("LOCK") and (number == errno.EAGAIN or "already held" in words):
        return InUseError(path, "the chain is in use by a running node", "Stop that node, or ask it through its RPC")
    if number == errno.ENOENT:
        return CorruptStore(path, f"{doing} failed, a file is missing: {text}", START_OVER)
    # LevelDB reports a read beyond the end of a table as EINVAL.
    if number == errno.EINVAL and subject.endswith(".ldb") and _has_bad_footer(path / Path(subject).name):
        return CorruptStore(path, f"{doing} failed, a file is truncated or damaged: {text}", START_OVER)
    return from_os_error(path, doing, OSError(number, text))


def _has_bad_footer(table: Path) -> bool:
    """Whether a table file can be read, and does not end in a footer that points to the index block before it.

    footer = [offset][size] of the metaindex block, [offset][size] of the index block, padding, magic number
    """
    try:
        with table.open("rb") as file:
            start = file.seek(max(0, table.stat().st_size - _FOOTER_BYTES))
            footer = file.read()
    except OSError:
        return False
    varints = re.findall(rb"[\x80-\xff]*[\x00-\x7f]", footer)
    index = [sum((byte & 0x7F) << 7 * place for place, byte in enumerate(varint)) for varint in varints[2:4]]
    return not footer.endswith(_TABLE_MAGIC) or sum(index) + _BLOCK_TRAILER_BYTES != start


def _text(error: Exception) -> str:
    message = error.args[0] if error.args else ""
    return message.decode(errors="replace") if isinstance(message, bytes) else str(message)
