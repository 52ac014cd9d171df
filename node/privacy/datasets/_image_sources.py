"""The folder or archive from which a dataset's images were imported, so that they can be read again for an encoder.

A dataset holds only scaled pixels or one encoder's embeddings. The record has no file names, which can identify people.
"""

import hashlib
import os
import zlib
from collections import Counter
from pathlib import Path

from pydantic import BaseModel, ConfigDict, ValidationError

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.images.file_tree import list_files
from bflnode.fl.images.formats import full_suffix
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.images.listing import TABLE_SUFFIXES
from bflnode.fl.tables.schemas.mapping import answers_beside
from bflnode.node.config.home import KEY_MODE
from bflnode.node.data.datasets import IMAGES
from bflnode.node.data.ingest import Source
from bflnode.node.keys.private_files import make_private_folder
from bflnode.node.state.privacy_ledger import _WITHDRAWAL_NOTE, Entry, Event
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

from .store import DatasetStore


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


def remember_source(store: DatasetStore, name: str, source: Source) -> None:
    """Record the source of a dataset that has just been stored, if it consists of image files."""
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


def image_sources(store: DatasetStore) -> dict[str, ImageSource]:
    """The sources of the stored datasets, by name. A dataset with an outdated or damaged record has none."""
    found = {}
    for name in filter(store.owns, store.names()):
        try:
            record = ImageSource.model_validate_json(_record_file(store, name).read_bytes())
        except (OSError, ValidationError):
            continue
        if [entry.time_ms for entry in _since_import(store, name)[:1]] == [record.added_ms]:
            found[name] = record
    return found


def has_lost_people(store: DatasetStore, name: str) -> bool:
    """Whether a withdrawal has removed records from a dataset since its import."""
    return len(_since_import(store, name)) > 1


def _since_import(store: DatasetStore, name: str) -> list[Entry]:
    """The ledger entry of a dataset's last import, and those of the withdrawals after it."""
    added = [one for one in store.ledger.entries("") if (one.event, one.dataset) == (Event.ADDED, name)]
    imports = [index for index, one in enumerate(added) if one.note != _WITHDRAWAL_NOTE]
    return added[imports[-1] :] if imports else []


def _record_file(store: DatasetStore, name: str) -> Path:
    return store.home.data_sets.with_name("sources") / f"{name}.json"


def _tables_hash(path: Path, labels: Path | None) -> str:
    """Without `labels`, any table in the folder may be the labels table. An archive's stamp covers its tables."""
    tables = [] if labels is None else [labels]
    if labels is None and path.is_dir():
        tables = [path / name for name in list_files(path)[1] if full_suffix(name) in TABLE_SUFFIXES]
    digest = hashlib.sha256()
    try:
        for file in filter(Path.is_file, (*tables, *map(answers_beside, tables))):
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
