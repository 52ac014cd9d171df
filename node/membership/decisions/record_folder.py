"""A private folder of JSON records, which a running node and its owner's commands both change."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Generic, TypeVar

from bflnode.consensus.codec.record_json import RecordJsonError, format_record, parse_record
from bflnode.consensus.codec.records import Record
from bflnode.node.config.home import KEY_MODE
from bflnode.node.support.private_files import locked_folder
from bflnode.storage.durable import matching_paths, write_durably
from bflnode.storage.errors import disk_errors

_log = logging.getLogger(__name__)

Stored = TypeVar("Stored", bound=Record)


class RecordFolder(Generic[Stored]):
    """One file per key. Methods block, and raise `StorageError`. Writers hold `locked`; readers need no lock."""

    def __init__(self, folder: Path, kind: type[Stored]) -> None:
        self._folder = folder
        self._kind = kind
        self._parsed: dict[str, tuple[bytes, Stored | None]] = {}

    def path(self, key: str) -> Path:
        """The file of a record."""
        return self._folder / f"{key}.json"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude other writers."""
        with disk_errors(self._folder, "changing the folder"), locked_folder(self._folder):
            yield

    def get(self, key: str) -> Stored | None:
        """A record; None if its file is missing or damaged. Damage is logged once."""
        with disk_errors(self.path(key), "reading the file"):
            try:
                content = self.path(key).read_bytes()
            except FileNotFoundError:
                return None
        known, record = self._parsed.get(key, (None, None))
        if content != known:
            try:
                record = parse_record(self._kind, content.decode(errors="replace"), "file")
            except RecordJsonError as error:
                _log.warning("%s is damaged (%s), and is not used: delete it", self.path(key), error.fault)
                record = None
            self._parsed[key] = content, record
        return record

    def all(self) -> dict[str, Stored]:
        """The records by key."""
        keys = sorted(path.stem for path in matching_paths(self._folder, "*.json"))
        return {key: record for key in keys if (record := self.get(key)) is not None}

    def save(self, key: str, record: Stored) -> None:
        """Store a record durably."""
        if self.get(key) != record:
            write_durably(self.path(key), format_record(record).encode(), mode=KEY_MODE)

    def delete(self, key: str) -> None:
        """Remove a record."""
        self.path(key).unlink(missing_ok=True)
        self._parsed.pop(key, None)
