"""The column mapping that a dataset has stored, as the mapping of a later import and as text for its owner."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.support.text_file import decode, parse_toml_text

from .mapping import NO_UNIT_LINE, declares_no_unit
from .schema_text import toml_key, toml_value

LEAVE_OUT = "leave_out"

_ENCODING = ("encoding",)


@dataclass(slots=True)
class StoredMapping:
    """Stands in for a column mapping file.

    Attributes:
        text: as in `Shard.answers`.
        is_used: whether a reader has asked for it. Images need it only if they turn out to have a labels table.
    """

    text: bytes
    is_used: bool = False

    def __str__(self) -> str:
        return "the stored column mapping"

    def read(self) -> bytes:
        """The text; raises `DatasetError` if it would let through rows that the original mapping left out."""
        self.is_used = True
        if erased := erased_entry_names(self.text):
            raise DatasetError(
                f"the values of {printable(', '.join(erased))} are not stored, because they may identify people, so "
                "the rows to leave out are unknown"
            )
        return self.text


def entry_names(text: bytes) -> list[str]:
    """Names such as `value.smoker` and `decimal` for a mapping's entries. They quote no cell."""
    return list(dict.fromkeys(_name(path[:2]) for path, _ in _entries(text)))


def column_entry_names(text: bytes) -> list[str]:
    """Those `entry_names` that concern one column, and not the format of the file."""
    return [name for name in entry_names(text) if "." in name]


def filtered_columns(text: bytes) -> tuple[str, ...]:
    """The columns that have a `leave_out` entry; none in a damaged mapping, which a foreign .npz file may have."""
    with suppress(ValueError):
        return tuple(path[1] for path, _ in _entries(text) if path[0] == LEAVE_OUT and path[1:])
    return ()


def erased_entry_names(text: bytes) -> list[str]:
    """The `leave_out` entries without values."""
    return [_name(path) for path, value in _entries(text) if _is_erased(path, value)]


def editable_lines(text: bytes) -> list[str]:
    """A mapping with one line per entry, to which further lines can be appended.

    An erased `leave_out` entry is invalid TOML, so that the file cannot be used until its values are filled in.
    `encoding` is a comment, for the reason in `without_encoding`.
    """
    return [
        f"# encoding = {toml_value(value)}  # only for a file that still has this encoding"
        if path == _ENCODING
        else f"{_name(path)} = {'[FILL IN THE VALUES]' if _is_erased(path, value) else toml_value(value)}"
        for path, value in _entries(text)
    ]


def without_encoding(text: bytes) -> bytes:
    """A mapping for a later export. A code page would garble one in UTF-8, whose persons would then count as new."""
    entries = dict(_entries(text))
    return text if entries.pop(_ENCODING, None) is None else _text(entries)


def with_lines(text: bytes, lines: Sequence[str]) -> bytes:
    """A mapping with further entries, which replace equal keys.

    The lines are appended if TOML allows it. After a section or an inline table, the mapping loses its comments.
    """
    if not lines:
        return text
    added = "".join(f"{line}\n" for line in lines).encode()
    entries = dict(_entries(text)) | dict(_entries(added))
    appended = text + b"\n" * (bool(text) and not text.endswith(b"\n")) + added
    with suppress(ValueError):
        if dict(_entries(appended)) == entries:
            return appended
    return _text(entries)


def with_no_unit(text: bytes) -> bytes:
    """A mapping which says that no column identifies the person."""
    return text if declares_no_unit(text) else with_lines(text, [NO_UNIT_LINE])


def without_no_unit(text: bytes) -> bytes:
    """A mapping without the line that `with_no_unit` has appended."""
    return b"".join(line for line in text.splitlines(keepends=True) if line != f"{NO_UNIT_LINE}\n".encode())


def without_entries(text: bytes, key: str) -> bytes:
    """A mapping without the last lines that `with_lines` has appended under `key`."""
    lines = text.splitlines(keepends=True)
    while lines and lines[-1].startswith(f"{key}.".encode()):
        lines.pop()
    return b"".join(lines)


def _entries(text: bytes) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Each value with its dotted key."""

    def below(path: tuple[str, ...], value: Any) -> Iterator[tuple[tuple[str, ...], Any]]:
        if isinstance(value, Mapping):
            for key, inner in value.items():
                yield from below((*path, key), inner)
        else:
            yield path, value

    return below((), parse_toml_text(decode(text)))


def _text(entries: Mapping[tuple[str, ...], Any]) -> bytes:
    return "".join(f"{_name(path)} = {toml_value(value)}\n" for path, value in entries.items()).encode()


def _is_erased(path: tuple[str, ...], value: object) -> bool:
    """Registered tables, labels tables and withdrawals keep only the column of a filter that may name people."""
    return path[0] == LEAVE_OUT and not value


def _name(path: tuple[str, ...]) -> str:
    return ".".join(map(toml_key, path))
