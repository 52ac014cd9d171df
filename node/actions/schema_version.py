"""The version of a schema that the user has typed without `version`.

It is the latest, unless the home already has that schema in version 1. The same file then goes on matching the
datasets and tasks that were made from it.
"""

from collections.abc import Iterator
from contextlib import suppress

from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.schema import LATEST_VERSION, Schema
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import schema_blob, summary
from bflnode.node.membership.founding.founding_file import read_founding_file

from .datasets import open_datasets


def with_home_version(home: Home, schema: Schema) -> Schema:
    """The schema with a stated version; raises `HomeError` if the home's genesis is missing or damaged."""
    if schema.states_version:
        return schema
    first = schema.with_default_version(1)
    is_known = schema_blob(first.to_bytes()) in _schema_ids(home, first)
    return first if is_known else schema.with_default_version(LATEST_VERSION)


def _schema_ids(home: Home, wanted: Schema) -> Iterator[BlobId]:
    """The schemas of the home's genesis, tasks and datasets. A table that offers a part of `wanted` stands for it."""
    store, context, _ = open_datasets(home, is_writing=False)
    founding = read_founding_file(home.genesis_file)
    if founding is not None and founding.dictionary is not None:
        yield schema_blob(founding.dictionary.to_bytes())
    yield from (task.terms.schema for task in context.tasks if task.terms is not None)
    for name in store.names():
        with suppress(DatasetError):  # a damaged dataset is reported where it is used
            stored = summary(store.path(name))
            is_part = stored.is_table and _is_part(Schema.from_bytes(stored.dictionary), wanted)
            yield schema_blob(wanted.to_bytes()) if is_part else stored.schema


def _is_part(table: Schema, dictionary: Schema) -> bool:
    """Whether `--columns` or `--exclude` could have made a table's dictionary from another one."""
    has_same_rules = (table.version, table.clip) == (dictionary.version, dictionary.clip)
    return dictionary.is_dictionary and has_same_rules and set(table.columns) <= set(dictionary.columns)
