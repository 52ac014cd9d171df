"""A copy of each registered table's offered columns in `config/`, because backups hold no datasets.

It is not in the policy file, which a running node of an earlier version could then no longer read.
"""

from pydantic import TypeAdapter, ValidationError

from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.storage.durable import is_present, is_regular_file, write_durably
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


def withheld_columns(home: Home, name: str, schema: Schema | None) -> set[str]:
    """The columns that all tables except `name` withhold, of the network's dictionary or of `schema` if it is one."""
    offers = [columns for other, columns in load_offers(home).items() if other != name]
    dictionaries = [schema] if schema is not None and schema.is_dictionary else []
    if offers and is_regular_file(home.dictionary_file):
        dictionaries.append(read_schema(home.dictionary_file))
    withheld: set[str] = set()
    for dictionary in dictionaries:
        known = {column.name for column in dictionary.columns}
        if related := [columns for columns in offers if known.issuperset(columns)]:
            withheld |= known.difference(*related)
    return withheld


def save_offer(home: Home, name: str, dictionary: bytes) -> None:
    """Record the columns of a table's dictionary, or forget them if it is empty. The caller holds the ledger's lock."""
    before = load_offers(home)
    after = {other: columns for other, columns in before.items() if other != name}
    if dictionary:
        after[name] = tuple(column.name for column in Schema.from_bytes(dictionary).columns)
    if after != before:
        with disk_errors(home.offers_file, "recording the offered columns"):
            write_durably(home.offers_file, _OFFERS.dump_json(after, indent=2), mode=KEY_MODE)
