"""Reads a site's column mapping, and selects the entries and columns that a schema uses."""

import logging
from collections.abc import Container
from dataclasses import replace
from pathlib import Path
from typing import Any

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.support.text_file import TextFileError, decode, parse_toml_text, read_text

from .checks import time_zones
from .checks.mapped_cells import mapping_text
from .readers.in_memory import MemoryTable
from .schemas.columns import DATE, NumberColumn
from .schemas.derived import can_derive
from .schemas.mapping import MAX_BYTES, NO_UNIT, ColumnMapping, mapping_beside, parse_mapping
from .schemas.numeric_codes import unquoted_code_fault
from .schemas.schema import Schema
from .schemas.schema_text import toml_key
from .schemas.stored_mapping import StoredMapping
from .values.table import Table, name_key

_log = logging.getLogger(__name__)

_BY_SCHEMA_COLUMN = ("column", "factor", "offset", "value")
"""The keys of a column mapping whose entries have the schema's column names."""


def table_mapping(source: Path | MemoryTable, mapping: str = "") -> tuple[ColumnMapping, Path]:
    """The column mapping in the TOML text `mapping`, or else beside the file, and its place for messages."""
    if isinstance(source, Path) and not mapping:
        place = mapping_beside(source)
        return parse_mapping(read_mapping_file(place, is_needed=False), place), place
    place = Path("`model.read(table, mapping='LINES')`")
    return parse_mapping(mapping.encode(), place), place


def used_time_columns(table: Table, schema: Schema, mapping: ColumnMapping) -> list[time_zones.TimeColumn]:
    """The file's columns of dates that the schema uses, also in expressions."""
    dates = (one.name for one in schema.columns if isinstance(one, NumberColumn) and one.unit == DATE)
    names = [mapping.column.get(name, name) for name in dates]
    return list(time_zones.time_columns(table, [*filter(None, names), *(one.name for one in table.parsed.values())]))


def known_columns(schema: Schema | None, mapping: ColumnMapping, *named: str) -> tuple[str, ...]:
    """The names that a file's header should have, by the schema, the column mapping and the command's options."""
    shared = (
        [] if schema is None else [schema.target, *(one.name for one in (*schema.columns, *schema.outcome_columns))]
    )
    names = (*(mapping.column.get(name, name) for name in shared), mapping.unit, *named)
    return tuple(name for name in names if name not in ("", NO_UNIT))


def without_columns(mapping: ColumnMapping, names: Container[str]) -> ColumnMapping:
    """The mapping without its entries for these columns of the schema."""
    kept: dict[str, Any] = {
        key: {name: value for name, value in getattr(mapping, key).items() if name not in names}
        for key in _BY_SCHEMA_COLUMN
    }
    return replace(mapping, **kept)


def stored_entries(stored: bytes, own: ColumnMapping, schema: Schema) -> tuple[ColumnMapping, ColumnMapping]:
    """A site's `stored` mapping and a later table's `own`, without the columns that a model does not use."""
    earlier = parse_mapping(stored, Path("the stored column mapping"))
    used = {schema.target, *(column.name for column in (*schema.columns, *schema.outcome_columns))}
    unused = {*earlier.column, *earlier.factor, *earlier.offset, *earlier.value} - used
    return without_columns(replace(earlier, leave_out={}, unit=""), unused), without_columns(own, unused)


def for_later_table(earlier: ColumnMapping, table: Table) -> ColumnMapping:
    """An earlier table's mapping, without the column names that `table` lacks. Those are looked for again."""
    here = {name: own for name, own in earlier.column.items() if not own or table.has(own) or can_derive(table, own)}
    return replace(earlier, column=here)


def after_stored(own: ColumnMapping, stored: bytes, table: Table) -> ColumnMapping:
    """The mapping of a table of texts, completed as `TableOptions.stored` describes."""
    earlier = replace(parse_mapping(stored, Path("the stored column mapping")), leave_out={}, unit="")
    return with_stored_filters(own.after(for_later_table(earlier, table)), stored, table) if stored else own


def with_stored_filters(mapping: ColumnMapping, stored: bytes, table: Table) -> ColumnMapping:
    """Add the `stored` mapping's `leave_out` rules, for the table's columns that have no rule in `mapping`.

    Raises:
        DatasetError: the values of such a rule were erased.
    """
    rules, overridden = dict(mapping.leave_out), set(map(name_key, mapping.leave_out))
    for name, values in parse_mapping(stored, Path("the stored column mapping")).leave_out.items():
        rule = f"leave_out.{toml_key(name)}"
        if name_key(name) in overridden:
            continue
        if not table.has(name):
            _log.warning("%s: the stored rule %s leaves out no row, since that column is missing", table.path, rule)
        elif values:
            rules[name] = values
        else:
            raise DatasetError(
                f"{table.path}: the values of {rule} are not stored, because they may identify people. Write "
                f'{rule} = ["…"] with the values to leave out into {mapping_beside(table.path)}'
            )
    return replace(mapping, leave_out=rules)


def prediction_mapping(text: bytes, schema: Schema) -> str:
    """The part of a site's column mapping that `load_rows` applies to later tables; empty if there is none.

    It has no comments, no `leave_out` and nothing on the identifier column. It can still quote one person's cell, so a
    model that may be shared gets `shared_mapping`.
    """
    document = parse_toml_text(decode(text))
    kept: dict[str, Any] = {key: document[key] for key in ("decimal", "day_first") if key in document}
    for key in ("missing", "decimal_in", "suffix", "time_zone"):
        kept[key] = {name: value for name, value in document.get(key, {}).items() if name != document.get("unit")}
    used = {schema.target, *(column.name for column in (*schema.columns, *schema.outcome_columns))}
    for key in _BY_SCHEMA_COLUMN:
        kept[key] = {name: value for name, value in document.get(key, {}).items() if name in used}
    # The names of unused columns stay, so that `load_rows` also skips them in the mapping beside a table.
    kept["column"] |= {name: "" for key in _BY_SCHEMA_COLUMN for name in document.get(key, {}) if name not in used}
    return mapping_text({key: value for key, value in kept.items() if value != {}})


def load_mapping(place: Path | StoredMapping, *, is_needed: bool) -> tuple[bytes, ColumnMapping]:
    """The text and the entries of a column mapping file, or of a dataset's stored mapping."""
    text = place.read() if isinstance(place, StoredMapping) else read_mapping_file(place, is_needed=is_needed)
    return text, parse_mapping(text, Path(str(place)))


def read_mapping_file(place: Path, *, is_needed: bool) -> bytes:
    """A file of answers; empty where there is none and none is needed."""
    if not is_needed and not place.is_file() and not place.is_symlink():
        return b""
    try:
        text = read_text(place, MAX_BYTES)
    except OSError as error:
        raise DatasetError(f"{place}: {error.strerror}: check the path of the column mapping file") from error
    except TextFileError as error:
        raise DatasetError(f"{place} {error}") from error
    if fault := unquoted_code_fault(text):
        raise DatasetError(f"{place}: {fault}")
    return text.encode()
