"""Parquet files, and folders of Parquet parts."""

import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.fl.data.samples import printable
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.values.numerals import MAX_DIGITS
from bflnode.fl.tables.values.raw import IndexedCells
from bflnode.fl.tables.values.table import Column, Kind, Reading, Remarks, UnreadableTable
from bflnode.fl.tables.values.zones import LOCAL, stated_convention

from .layout import UniqueNames
from .limits import check_shape, check_size
from .records import shown
from .short_floats import widened
from .typed import index_cells, inferred_column, numeric_column

MAX_BINARY_BYTES = 64
"""Binary cells up to the size of a SHA-512 hash may be identifiers, and are shown in hexadecimal."""

BATCH_ROWS = 1024
"""Rows that are decoded between two checks of the size limit."""

_PER_DAY = {"s": 86_400.0, "ms": 86_400e3, "us": 86_400e6, "ns": 86_400e9}


def parquet_columns(path: Path, reading: Reading, remarks: Remarks, progress: Progress) -> tuple[Column, ...]:
    """Read one file; see `read_parquet_parts`."""
    return read_parquet_parts([(path, {})], reading, remarks, progress)


def read_parquet_parts(
    parts: Sequence[tuple[Path, Mapping[str, str]]], reading: Reading, remarks: Remarks, progress: Progress
) -> tuple[Column, ...]:
    """Read files, each with its partition values, as one table. Structs are flattened; lists and maps are left out.

    Raises:
        UnreadableTable: a file is damaged, or the parts differ or exceed a limit.
    """
    import pyarrow as pa

    chunks: dict[str, list[Any]] = {}
    path, size = parts[0][0], _DeclaredSize()
    try:
        for path, partition in parts:
            size.add(path, len(partition), reading)
        for index, (path, partition) in enumerate(parts):
            found = _read_part(path, partition, Remarks() if index else remarks)
            if index and (odd := sorted(found.keys() ^ chunks.keys())):
                raise UnreadableTable(
                    f"has a part with different columns, {path.name!r} ({shown(odd)}): name one file, or export all "
                    "parts with the same columns"
                )
            for name in list(found):
                chunks.setdefault(name, []).append(found.pop(name))
        columns, width = list[Column](), len(chunks)
        for name in list(chunks):
            progress(len(columns), width)
            columns.append(_column(name, _joined(name, chunks.pop(name)), reading, remarks))
            pa.default_memory_pool().release_unused()
    except MemoryError:
        raise
    except (pa.ArrowException, OSError, UnicodeError) as error:
        cause = printable(" ".join((f"{path.name}: {error}" if len(parts) > 1 else str(error)).split()))
        raise UnreadableTable(f"cannot be read as a Parquet file ({cause}): save it again") from error
    progress(width, width)
    return tuple(columns)


class _DeclaredSize:
    """Adds up the parts' metadata, so that limits are checked before any data is decoded."""

    def __init__(self) -> None:
        self._rows = self._expanded = self._stored = 0

    def add(self, path: Path, partition_columns: int, reading: Reading) -> None:
        from pyarrow import parquet

        with parquet.ParquetFile(path) as file:
            metadata, leaves = file.metadata, _scalar_leaves(file.schema)
        groups = [metadata.row_group(index) for index in range(metadata.num_row_groups)]
        rows = sum(group.num_rows for group in groups)
        self._rows += rows
        check_shape(self._rows, len(leaves) + partition_columns, reading.max_columns)
        # Wide fixed-length values cannot be read as a dictionary, so each row takes their full length.
        fixed = rows * sum(leaf.length for leaf in leaves.values() if leaf.length > MAX_BINARY_BYTES)
        self._expanded += max(fixed, sum(group.total_byte_size for group in groups))
        self._stored += path.stat().st_size
        check_size(self._expanded, self._stored)


def _scalar_leaves(schema: Any) -> dict[int, Any]:
    """Return the physical columns with one value per row, by index."""
    leaves = enumerate(map(schema.column, range(len(schema))))
    return {index: leaf for index, leaf in leaves if not leaf.max_repetition_level}


def _read_part(path: Path, partition: Mapping[str, str], remarks: Remarks) -> dict[str, Any]:
    import pyarrow as pa
    from pyarrow import parquet

    with parquet.ParquetFile(path) as file:
        metadata, leaves = file.metadata, _scalar_leaves(file.schema)
        nested = [name for field in file.schema_arrow for name in _list_names(field)]
    if not leaves:
        raise UnreadableTable("has only columns of lists or maps: export it with one value per cell")
    remarks.notes.extend(f"Left out the column {name!r}: its cells are lists or maps." for name in nested)
    table = _decode(path, metadata, leaves)
    table.validate(full=True)
    if table.num_rows < metadata.num_rows:
        raise pa.ArrowInvalid(f"it has {table.num_rows} of {metadata.num_rows} rows")
    names = UniqueNames(remarks)
    flat = (pair for name, cells in zip(table.column_names, table.columns, strict=True) for pair in _flat(name, cells))
    found = {names.add(name, index): cells for index, (name, cells) in enumerate(flat)}
    for key, value in partition.items():
        constant = pa.DictionaryArray.from_arrays(np.zeros(table.num_rows, np.int32), [value])
        found.setdefault(key, pa.chunked_array([constant]))
    return found


def _decode(path: Path, metadata: Any, leaves: Mapping[int, Any]) -> Any:
    """Decode columns so that a long text that many rows repeat cannot exhaust memory."""
    import pyarrow as pa
    from pyarrow import parquet

    options = {"metadata": metadata, "coerce_int96_timestamp_unit": "us", "page_checksum_verification": True}
    texts = [index for index, leaf in leaves.items() if leaf.physical_type == "BYTE_ARRAY"]
    # pyarrow cannot read delta-encoded or nested text as a dictionary. Damage raises its error again below.
    with suppress(OSError, NotImplementedError), parquet.ParquetFile(path, read_dictionary=texts, **options) as file:
        return file.reader.read_all(column_indices=list(leaves), use_threads=False)
    batches, expanded, stored = [], 0, path.stat().st_size
    with parquet.ParquetFile(path, **options) as file:
        for batch in file.reader.iter_batches(BATCH_ROWS, range(metadata.num_row_groups), list(leaves), False):
            batches.append(batch)
            expanded += batch.nbytes
            check_size(expanded, stored)
    if not batches:
        raise pa.ArrowInvalid("no row can be decoded")
    return pa.Table.from_batches(batches)


def _list_names(field: Any) -> Iterator[str]:
    from pyarrow import types

    field = field.with_type(getattr(field.type, "storage_type", field.type))
    if types.is_struct(field.type):
        yield from (name for child in field.flatten() for name in _list_names(child))
    elif types.is_nested(field.type):
        yield field.name


def _flat(name: str, cells: Any) -> Iterator[tuple[str, Any]]:
    """Unwrap extension types, and yield each field of a struct as `name.field`."""
    import pyarrow as pa

    if isinstance(cells.type, pa.BaseExtensionType):
        cells = pa.chunked_array([chunk.storage for chunk in cells.chunks], cells.type.storage_type)
    if pa.types.is_struct(cells.type):
        for field, child in zip(cells.type, cells.flatten(), strict=True):
            yield from _flat(f"{name}.{field.name}", child)
    else:
        yield name, cells


def _joined(name: str, parts: Sequence[Any]) -> Any:
    import pyarrow as pa

    if len(parts) == 1:
        return parts[0]
    if len({part.type for part in parts}) > 1 and any(pa.types.is_floating(part.type) for part in parts):
        parts = [_as_doubles(part) for part in parts]
    if any(pa.types.is_dictionary(part.type) for part in parts):
        parts = [part if pa.types.is_null(part.type) else part.dictionary_encode() for part in parts]
    try:
        return pa.concat_tables([pa.table({name: part}) for part in parts], promote_options="permissive").column(0)
    except (pa.ArrowTypeError, pa.ArrowInvalid) as error:
        raise UnreadableTable(f"has parts with different types for {name!r}: export all with one type") from error


def _as_doubles(part: Any) -> Any:
    """Widen a part's numbers by their own precision, which joining the parts would hide."""
    import pyarrow as pa

    if not (pa.types.is_floating(part.type) or pa.types.is_decimal(part.type)):
        return part
    return pa.chunked_array([_decimals(part, _floats(part))], pa.float64())


def _column(name: str, cells: Any, reading: Reading, remarks: Remarks) -> Column:
    import pyarrow as pa
    from pyarrow import compute, types

    kind = cells.type
    is_number = types.is_floating(kind) or types.is_integer(kind) or types.is_decimal(kind)
    if types.is_integer(kind):
        is_number = all(abs(end or 0) < 10**MAX_DIGITS for end in compute.min_max(cells).as_py().values())
    if types.is_date(kind) or types.is_timestamp(kind):
        column = _time_column(name, cells, is_local=stated_convention(reading, name) == LOCAL)
    elif types.is_duration(kind) and not reading.stored_units:
        remarks.notes.append(f"{name}: durations are read in days.")
        if reading.stored_units is None:
            remarks.structure.other_units = True
        return numeric_column(name, _floats(cells.cast(pa.int64())) / _PER_DAY[kind.unit], reading, remarks)
    elif is_number:
        stored = _floats(cells)
        numbers = _decimals(cells, stored)
        column = replace(numeric_column(name, numbers, reading, remarks), stored=None if numbers is stored else stored)
    else:
        return inferred_column(name, _texts(cells), reading, remarks)
    if reading.for_prediction and not types.is_integer(kind) and not types.is_float64(kind):
        with suppress(pa.ArrowInvalid):  # a time zone that this machine does not know
            return replace(column, display=_texts(cells))
    return column


def _time_column(name: str, cells: Any, *, is_local: bool) -> Column:
    """Dates or timestamps as days. Arrow stores those with a zone in UTC."""
    import pyarrow as pa
    from pyarrow import compute

    def microseconds(times: Any) -> Any:
        return _floats(times.cast(pa.timestamp("us"), safe=False).cast(pa.int64()))

    stored = microseconds(cells)
    if not (zone := getattr(cells.type, "tz", None)):
        return Column(name, Kind.NUMBER, stored / _PER_DAY["us"], is_date=True)
    try:
        local = microseconds(compute.local_timestamp(cells))
    except pa.ArrowInvalid as error:
        if is_local:
            raise UnreadableTable(
                f"has {name!r} in the time zone {printable(zone)!r}, which this machine does not know: install the "
                "system's tzdata, or export local times without a zone"
            ) from error
        local = stored
    days = (local if is_local else stored) / _PER_DAY["us"]
    return Column(name, Kind.NUMBER, days, is_date=True, utc_offsets_s=(local - stored) / 1e6)


def _floats(cells: Any) -> Any:
    return cells.cast("float64", safe=False).to_numpy().astype(np.float64)


def _decimals(cells: Any, stored: Any) -> Any:
    """The numbers as their decimal text gives them; `stored` itself for types that double precision holds exactly."""
    from pyarrow import types

    if types.is_decimal(cells.type):  # Arrow's direct cast is often off by one bit
        return _floats(cells.cast("large_string"))
    if types.is_float16(cells.type) or types.is_float32(cells.type):
        return widened(stored, "rounded", cells.type.bit_width // 8)
    return stored


def _texts(cells: Any) -> IndexedCells:
    """Convert cells to text, without expanding dictionaries."""
    import pyarrow as pa
    from pyarrow import compute, types

    is_uuid = cells.type == pa.binary(16)
    texts, codes = list[str](), [np.empty(0, np.int64)]
    for chunk in cells.chunks:
        is_kept = types.is_dictionary(chunk.type) or "binary" in str(chunk.type)
        encoded = (chunk if is_kept else chunk.cast(pa.large_string())).dictionary_encode()
        used = encoded.indices.dictionary_encode(null_encoding="encode")
        values = encoded.dictionary.take(used.dictionary)
        if types.is_timestamp(chunk.type):
            values = compute.replace_substring_regex(values, r"( 00:00:00)?(\.0+)?$", "", max_replacements=1)
        codes.append(used.indices.to_numpy().astype(np.int64) + len(texts))
        texts += [_text(value, is_uuid=is_uuid) for value in values.to_pylist()]
    distinct = index_cells(texts)
    return IndexedCells(distinct.values, distinct.codes[np.concatenate(codes)])


def _text(value: object, *, is_uuid: bool) -> str:
    if not isinstance(value, bytes):
        return "" if value is None else str(value)
    text = value.decode(errors="surrogateescape")
    if "".join(text.rstrip("\0").split()).isprintable() and (text.strip("\0") or not text):
        return text
    if is_uuid:
        return str(uuid.UUID(bytes=value))
    return f"0x{value.hex()}" if len(value) <= MAX_BINARY_BYTES else "(binary data)"
