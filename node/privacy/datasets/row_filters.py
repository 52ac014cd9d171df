"""The columns by which each dataset leaves out rows (`leave_out`), such as a consent column, in `config/filters.json`.

The record outlives its dataset, so that an import after `data remove` or a restore cannot drop a filter unnoticed. It
has no values, since they may identify people.
"""

from pydantic import TypeAdapter, ValidationError

from bflnode.fl.tables.schemas.stored_mapping import filtered_columns
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors

_FILTERS = TypeAdapter(dict[str, tuple[str, ...]])


def load_filters(home: Home) -> dict[str, tuple[str, ...]]:
    """The filtered columns, by dataset name. Raises `HomeError`."""
    try:
        return _FILTERS.validate_json(home.filters_file.read_bytes()) if is_present(home.filters_file) else {}
    except (OSError, ValidationError) as error:
        raise HomeError(
            f"{home.filters_file} cannot be read: restore it from a backup, or delete it and check that each later "
            "import has its `leave_out` rules"
        ) from error


def save_filters(home: Home, name: str, mapping: bytes) -> None:
    """Record the filters of a dataset's column mapping. The caller holds the ledger's lock."""
    before = load_filters(home)
    after = {other: columns for other, columns in (before | {name: filtered_columns(mapping)}).items() if columns}
    if after != before:
        with disk_errors(home.filters_file, "recording the row filters"):
            write_durably(home.filters_file, _FILTERS.dump_json(after, indent=2), mode=KEY_MODE)
