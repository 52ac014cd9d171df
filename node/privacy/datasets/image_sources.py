"""The folder or archive from which a dataset's images were imported, so that they can be read again for a task.

A dataset holds only scaled pixels or one encoder's embeddings. The record has no file names, which can identify people.
"""

import hashlib
import os
import zlib
from collections import Counter
from pathlib import Path
from typing import Protocol

from pydantic import BaseModel, ConfigDict, ValidationError

from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.images.file_tree import list_files
from bflnode.fl.images.folder import resized_images
from bflnode.fl.images.formats import full_suffix
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.images.listing import TABLE_SUFFIXES
from bflnode.fl.tables.schemas.mapping import mapping_beside
from bflnode.node.config.home import KEY_MODE
from bflnode.node.ingest.datasets import IMAGES
from bflnode.node.ingest.source import DataSource
from bflnode.node.ingest.source_files import record_source_files
from bflnode.node.privacy.ledger import WITHDRAWAL_NOTE, Event, LedgerEntry
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

from .withdrawal_checks import Datasets

_failures: dict[str, tuple[object, str]] = {}
"""By dataset file, the state of its source at the last failed reading, and the cause. A node asks every few seconds."""


class _Store(Datasets, Protocol):
    """The part of `DatasetStore` that this module uses; the store imports it."""

    def owns(self, name: str) -> bool:
        """Whether a dataset's file is the home's own."""

    def folders(self) -> dict[str, Path]:
        """The folder datasets by name."""


class ImageSource(BaseModel):
    """The source of one import.

    Attributes:
        path: the folder or archive, absolute.
        labels: the labels table, absolute; `outcome` and `image_column` are its columns.
        added_ms: the time of the import's ledger entry. Any later import under that name outdates the record.
        stamps: a checksum of each file's size and modification time.
        tables: a hash of the labels table and its column mapping file, which select the images and name their people.
    """

    model_config = ConfigDict(frozen=True)

    path: Path
    labels: Path | None
    outcome: str
    image_column: str
    added_ms: int
    stamps: tuple[int, ...]
    tables: str

    @property
    def label_options(self) -> LabelOptions:
        """The options of the import, without the privacy unit, which the dataset's policy keeps."""
        return LabelOptions(table=self.labels, target=self.outcome, image_column=self.image_column)

    def changed_files(self) -> int:
        """The number of images that are new or modified; renamed and deleted ones do not count.

        Raises:
            DatasetError: the folder cannot be read.
        """
        return (Counter(_stamps(self.path)) - Counter(self.stamps)).total()

    def has_changed_labels(self) -> bool:
        """Whether a labels table or a column mapping file is new, modified or gone; raises `DatasetError`."""
        return _tables_hash(self.path, self.labels) != self.tables


def remember_source(store: _Store, name: str, source: DataSource) -> None:
    """Record the source of a dataset that has just been stored: its files, and for images how to read them again."""
    record_source_files([store.home], name, [source])
    kind, path = source.data or ("", None)
    if kind != IMAGES or path is None or name in store.folders():
        return
    labels, file = source.labels, _record_file(store, name)
    try:
        stamps, tables = _stamps(path), _tables_hash(path, labels.table)
    except DatasetError:  # gone since it was read; the import itself has succeeded
        return
    record = ImageSource(
        path=path.absolute(),
        labels=None if labels.table is None else labels.table.absolute(),
        outcome=labels.target,
        image_column=labels.image_column,
        added_ms=_since_import(store, name)[0].time_ms,
        stamps=stamps,
        tables=tables,
    )
    with disk_errors(file, "recording the source of a dataset"):
        make_private_folder(file.parent)
        write_durably(file, record.model_dump_json().encode(), mode=KEY_MODE)


def image_sources(store: _Store) -> dict[str, ImageSource]:
    """The sources of the stored datasets, by name. A dataset with an outdated or damaged record has none."""
    return {name: record for name in store.names() if (record := image_source(store, name))}


def image_source(store: _Store, name: str) -> ImageSource | None:
    """The source of one dataset, as in `image_sources`."""
    try:
        record = ImageSource.model_validate_json(_record_file(store, name).read_bytes())
    except OSError, ValidationError:
        return None
    is_current = [entry.time_ms for entry in _since_import(store, name)[:1]] == [record.added_ms]
    return record if is_current and store.owns(name) else None


def read_again(store: _Store, name: str, shard: Shard, input_shape: tuple[int, int, int]) -> Shard:
    """A dataset's records in another image size, from its source. Raises `DatasetError` with the next step."""
    record, key = image_source(store, name), str(store.path(name))
    if record is None:
        raise DatasetError(f"dataset {name} was replaced meanwhile: try again")
    if not record.path.exists():
        cause = f"they are no longer at {record.path}"
    else:
        state = store.version(name), input_shape, _stamps(record.path)
        failed, cause = _failures.get(key, (None, ""))
        try:
            if failed != state:
                return resized_images(record.path, shard, input_shape)
        except DatasetError as error:
            cause = str(error)
            _failures[key] = state, cause
    raise DatasetError(
        f"the images of dataset {name} must be read again in the task's size, but {cause}: put them back, or repeat "
        f"`bflnode data add {name} FOLDER` with --force and its other options"
    )


def has_lost_people(store: _Store, name: str) -> bool:
    """Whether a withdrawal has removed records from a dataset since its import."""
    return len(_since_import(store, name)) > 1


def _since_import(store: _Store, name: str) -> list[LedgerEntry]:
    """The ledger entry of a dataset's last import, and those of the withdrawals after it."""
    added = [one for one in store.ledger.entries("") if (one.event, one.dataset) == (Event.ADDED, name)]
    imports = [index for index, one in enumerate(added) if one.note != WITHDRAWAL_NOTE]
    return added[imports[-1] :] if imports else []


def _record_file(store: _Store, name: str) -> Path:
    return store.home.data_sets.with_name("sources") / f"{name}.json"


def _tables_hash(path: Path, labels: Path | None) -> str:
    """Without `labels`, any table in the folder may be the labels table. An archive's stamp covers its tables."""
    tables = [] if labels is None else [labels]
    if labels is None and path.is_dir():
        tables = [path / name for name in list_files(path)[1] if full_suffix(name) in TABLE_SUFFIXES]
    digest = hashlib.sha256()
    try:
        for file in filter(Path.is_file, (*tables, *map(mapping_beside, tables))):
            with file.open("rb") as content:
                digest.update(os.fsencode(file.name) + hashlib.file_digest(content, "sha256").digest())
    except OSError as error:
        raise DatasetError(f"{error.filename} cannot be read ({error.strerror}): check its permissions") from error
    return digest.hexdigest()


def _stamps(path: Path) -> tuple[int, ...]:
    files = [path / name for name in list_files(path)[0]] if path.is_dir() else [path]
    try:
        states = [file.stat() for file in files]
    except OSError as error:
        raise DatasetError(f"{error.filename} cannot be read ({error.strerror}): check its permissions") from error
    return tuple(sorted(zlib.crc32(f"{state.st_size} {int(state.st_mtime)}".encode()) for state in states))
