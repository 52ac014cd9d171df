"""A copy of each registered table's offered columns in `config/`, because backups hold no datasets.

It is not in the policy file, which a running node of an earlier version could then no longer read.
"""

from pydantic import TypeAdapter, ValidationError

from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors

_OFFERS = TypeAdapter(dict[str, tuple[str, ...]])


def load_offers(home: Home) -> dict[str, tuple[str, ...]]:
    """The offered columns, by dataset name. Raises `HomeError`."""
    try:
        return _OFFERS.validate_json(home.offers_file.read_bytes()) if is_present(home.offers_file) else {}
    except (OSError, ValidationError) as error:
        raise HomeError(
            f"{home.offers_file} cannot be read: restore it from a backup, or delete it and give `data add` --columns"
        ) from error


def withheld_column_warnings(home: Home, name: str, schema: bytes) -> list[str]:
    """Before an import: a warning if it has columns of the network's dictionary that all other tables withhold."""
    if not schema or not home.dictionary_file.is_file():
        return []
    known = {column.name for column in read_schema(home.dictionary_file).columns}
    offers = {other: columns for other, columns in load_offers(home).items() if known.issuperset(columns)}
    new = Schema.from_bytes(schema)
    withheld = known.difference(*offers.values()) & {new.target, *(column.name for column in new.columns)}
    if not withheld or not offers.keys() - {name}:
        return []
    return [
        f"dataset {name} offers {', '.join(sorted(withheld))}, which you have withheld so far: unless you intend that, "
        f"run `bflnode data remove {name}`"
    ]


def save_offer(home: Home, name: str, dictionary: bytes) -> None:
    """Record the columns of a table's dictionary, or forget them if it is empty. The caller holds the ledger's lock."""
    before = load_offers(home)
    after = {other: columns for other, columns in before.items() if other != name}
    if dictionary:
        after[name] = tuple(column.name for column in Schema.from_bytes(dictionary).columns)
    if after != before:
        with disk_errors(home.offers_file, "recording the offered columns"):
            write_durably(home.offers_file, _OFFERS.dump_json(after, indent=2), mode=KEY_MODE)
