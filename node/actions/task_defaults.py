"""Defaults that `task publish`, studies and imports share."""

from collections.abc import Mapping
from typing import Any

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema, schema_beside
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.membership.founding.founding_file import read_founding_file
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.tasks.builder import TaskSettingsError

DEFAULT_REWARD = 0.01
"""Tokens per round. Sums take a site seconds, and a founder's first token then covers the escrow of a plan."""

COLUMN_KEYS = frozenset({"analysis", "analyses", "formula", "outcome"})
"""Settings that refer to the columns of a table."""


def with_default_schema(home: Home, table: Mapping[str, Any], dataset: str, remedy: str) -> dict[str, Any]:
    """A task's settings with the `default_dictionary` for `dataset`, or else with the `founding_schema`.

    Raises:
        TaskSettingsError: there is neither, or the settings need other columns than that schema has.
    """
    if (schema := founding_schema(home)) is None:
        return {**table, "schema": default_dictionary(home, dataset, remedy)}
    if table.keys() & COLUMN_KEYS != {"outcome"} or table["outcome"] != schema.target:
        raise TaskSettingsError(
            f"the data of {home.root} is encoded only to predict {schema.target}: give the setting "
            f"outcome={schema.target} and no analysis, or import a table with a dictionary (`bflnode data add --help`)"
        )
    return {**{key: value for key, value in table.items() if key != "outcome"}, "schema": schema}


def default_dictionary(home: Home, name: str, remedy: str) -> Schema:
    """The dictionary of the registered table `name`, or of the only table. A home without one uses the network's.

    Raises:
        TaskSettingsError: there is none, or several; the message ends with `remedy`.
    """
    store = DatasetStore.of(home)
    tables = store.table_names()
    try:
        if name in tables or len(tables) == 1:
            return Schema.from_bytes(summary(store.path(name if name in tables else tables[0])).dictionary)
        if not tables and home.dictionary_file.is_file():
            return read_schema(home.dictionary_file).with_default_version(1)
    except DatasetError as error:
        raise TaskSettingsError(str(error)) from error
    known = f"the registered tables {', '.join(tables)}" if tables else "no registered table"
    raise TaskSettingsError(f"{home.root} has {known}: {remedy}")


def founding_schema(home: Home) -> Schema | None:
    """The network's schema, if it has a fixed outcome and the home has no table or dictionary to choose another from.

    Raises:
        TaskSettingsError: the network file's schema is invalid.
    """
    if DatasetStore.of(home).table_names() or home.dictionary_file.is_file():
        return None
    try:
        schema = schema_beside(home.network_file) or genesis_schema(home)
    except DatasetError as error:
        raise TaskSettingsError(str(error)) from error
    return None if schema is None or schema.is_dictionary else schema.with_default_version(1)


def genesis_schema(home: Home) -> Schema | None:
    """The founding task's schema. A home that joined later has it only here, because it has no network file.

    Raises:
        HomeError: the genesis file is damaged.
    """
    founding = read_founding_file(home.genesis_file) if home.genesis_file.is_file() else None
    return None if founding is None else founding.schema
