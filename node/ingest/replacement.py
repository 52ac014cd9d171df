"""The settings that an import inherits from the dataset that it replaces, and reports on the differences."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from bflnode.fl.data.folder_dataset import stored_folder
from bflnode.fl.data.samples import DatasetError, Shard, load_shard, printable
from bflnode.fl.tables.mapping_file import read_mapping_file
from bflnode.fl.tables.schemas.mapping import mapping_beside, parse_mapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.stored_mapping import (
    LEAVE_OUT,
    StoredMapping,
    column_entry_names,
    entry_names,
    erased_entry_names,
    without_encoding,
)
from bflnode.fl.tables.values.table import name_key
from bflnode.node.config.home import HomeError
from bflnode.storage.durable import is_regular_file

from .datasets import IMAGES, TABLE, shown
from .source import DataSource


class Replacement:
    """One import under a name that may be in use.

    Attributes:
        name: of the stored dataset.
        replaced: the stored dataset; None if there is none, or it is a folder or unreadable.
        earlier: the same with its exact values.
        source: the given source, with the stored privacy unit and column mapping unless it has its own. A
            mapping's `unit` does not replace the stored one, since a narrower unit would protect people less.
    """

    def __init__(self, name: str, path: Path, source: DataSource, unit: str = "") -> None:
        """`path` is the dataset's file, and `unit` the privacy unit of its policy."""
        self.name, self._is_damaged = name, False
        self.replaced: Shard | None = None
        self.earlier: Shard | None = None
        try:
            if is_regular_file(path) and stored_folder(path) is None:
                self.replaced = load_shard(path, exact=False)
                is_encoded = self.replaced.schema and not self.replaced.is_table
                self.earlier = load_shard(path) if is_encoded else self.replaced
        except DatasetError:
            self._is_damaged = True
        self._mapping = StoredMapping(without_encoding(self.replaced.answers) if self.replaced else b"")
        self._kind, self._file = source.data or ("", None)
        unit = (self.replaced and self.replaced.unit) or unit
        self._kept_unit = "" if source.table.unit or source.labels.unit else unit
        self.source = self._with_mapping(self._with_unit(source, unit))

    def _with_unit(self, source: DataSource, unit: str) -> DataSource:
        if self._kind == TABLE:
            return replace(source, table=replace(source.table, unit=source.table.unit or unit))
        if self._kind == IMAGES:
            return replace(source, labels=replace(source.labels, unit=source.labels.unit or unit))
        return source

    def _with_mapping(self, source: DataSource) -> DataSource:
        if self._file is None or not entry_names(self._mapping.text):
            return source
        if self._kind == TABLE and source.table.answers is None and not os.path.lexists(mapping_beside(self._file)):
            return replace(source, table=replace(source.table, answers=self._mapping))
        if self._kind == IMAGES:
            return replace(source, labels=replace(source.labels, _stored_mapping=self._mapping))
        return source

    def with_stored_schema(self, source: DataSource) -> DataSource:
        """A table without any schema or target gets the schema of the replaced dataset."""
        is_open = self._kind == TABLE and not (source.table.schema or source.table.target or source.text)
        if not is_open or self.replaced is None or not self.replaced.schema or self.replaced.is_table:
            return source
        return replace(source, table=replace(source.table, schema=Schema.from_bytes(self.replaced.schema)))

    @contextmanager
    def explaining(self) -> Iterator[None]:
        """Add the next steps to an error of reading, if the stored mapping or privacy unit was applied."""
        try:
            yield
        except (DatasetError, HomeError) as error:
            advice = self._advice() if self._mapping.is_used else self._unit_note(self._given_mapping())
            if not advice:
                raise
            kind = DatasetError if isinstance(error, DatasetError) else HomeError
            raise kind(f"{str(error).rstrip('.')}. {advice[0].upper()}{advice[1:]}") from error

    def _given_mapping(self) -> bytes:
        """The text of the source's mapping file; empty if there is none, or it is unreadable."""
        table, given = self._file if self._kind == TABLE else self.source.labels.table, self.source.table.answers
        with suppress(DatasetError):
            if table is not None:
                return read_mapping_file(given if isinstance(given, Path) else mapping_beside(table), is_needed=False)
        return b""

    def _unit_note(self, mapping: bytes) -> str:
        """Empty unless the stored privacy unit overrides another one in a new mapping."""
        with suppress(DatasetError):
            named = parse_mapping(mapping, Path()).unit
            if self._kept_unit and named and name_key(named) != name_key(self._kept_unit):
                return printable(
                    f"dataset {self.name} keeps its privacy unit {self._kept_unit}, although the column mapping has "
                    f"the unit {named}: to change it, repeat the command with --unit {shlex.quote(named)}"
                )
        return ""

    def _advice(self) -> str:
        table = self._file if self._kind == TABLE else self.source.labels.table
        file = "LABELS.toml" if table is None else shlex.quote(str(mapping_beside(table)))
        save = f"`bflnode data mapping {self.name} -o {file}`"
        if self._kind == TABLE:
            other = f"Or give --answers with your own mapping file, or with {os.devnull} for none"
        else:
            other = "The file must be beside the labels table, with its name; an empty one means no mapping"
        is_erased = bool(erased_entry_names(self._mapping.text))
        step = "and fill in the values" if is_erased else "before you edit it or check the table"
        return f"The stored column mapping of dataset {self.name} applies: save it with {save} {step}. {other}"

    def warnings(self, dataset: Shard) -> list[str]:
        """Whether the stored mapping was applied, which of its entries the new dataset lacks, and an unused `unit`."""
        unit = "" if self._mapping.is_used or not dataset.unit else self._unit_note(dataset.answers)
        return [*self._mapping_warnings(dataset), *filter(None, [unit])]

    def _mapping_warnings(self, dataset: Shard) -> list[str]:
        if self._is_damaged:
            return [f"the replaced dataset {self.name} was unreadable, so any column mapping of it was not applied"]
        if self._mapping.is_used and dataset.answers:
            entries = shown(tuple(entry_names(self._mapping.text)))
            return [f"the stored column mapping of dataset {self.name} was applied ({entries})"]
        if self._kind not in (TABLE, IMAGES):
            return []
        kept = set(column_entry_names(dataset.answers))
        stored = (name for name in column_entry_names(self._mapping.text) if not name.startswith(f"{LEAVE_OUT}."))
        if not (lost := tuple(name for name in stored if name not in kept)):
            return []
        remedy = "add it again with --answers FILE" if self._kind == TABLE else "add it again with its mapping file"
        return [
            f"the replaced dataset's column mapping had {shown(lost)}, and this one does not: "
            f"if the file still has the earlier codes and units, {remedy}"
        ]

    def changed_inputs(self, dataset: Shard) -> list[str]:
        """For an import that names no task, schema or encoder: how it differs from one that may have named them."""
        before = self.replaced
        if before is None or before.is_table:  # a registered table keeps its dictionary
            return []
        if before.schema or dataset.schema:
            if not (before.schema and dataset.schema) or before.schema == dataset.schema:
                return []
            now = "is now a registered table" if dataset.is_table else "now has another schema"
            return [f"dataset {self.name} {now}: to keep its earlier schema, add it again with --schema or --task"]
        warnings = []
        if before.train.class_names != dataset.train.class_names and self.source.class_names is None:
            warnings.append(
                f"the classes were {shown(before.train.class_names)}, and are now {shown(dataset.train.class_names)}: "
                "to keep the earlier names and order, add the data again with --classes or --task"
            )
        if before.input_shape != dataset.input_shape and self.source._input_shape is None:
            was, now = ("x".join(map(str, shard.input_shape)) for shard in (before, dataset))
            options = "--task" + " or --input-shape" * (self._kind == IMAGES)
            warnings.append(f"the shape was {was}, and is now {now}: to fit a task, add the data again with {options}")
        return warnings
