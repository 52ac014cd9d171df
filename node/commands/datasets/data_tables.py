"""The steps of `data add` that register a table by a data dictionary, and how commands show a registered table."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.commands.console.options import CommandError, Function

if TYPE_CHECKING:
    from bflnode.fl.data.samples import Shard
    from bflnode.node.data.datasets import Summary
    from bflnode.node.data.ingest import Source
    from bflnode.node.privacy.datasets.store import DatasetStore

STORED = "dataset:"
"""Begins a source that names a dataset of the same home."""

Offer = tuple[tuple[str, ...], tuple[str, ...]]
"""The names in `--columns`, and those in `--exclude`."""


def offer_options(function: Function) -> Function:
    """`--columns` and `--exclude`; `pop_offer` reads them."""
    columns = click.option(
        "--columns",
        metavar="NAME,NAME",
        help="With a data dictionary: the columns that tasks may use; default: all, or those offered so far.",
    )
    exclude = click.option(
        "--exclude", metavar="NAME,NAME", help="With a data dictionary: columns that are neither stored nor offered."
    )
    return columns(exclude(function))


def pop_offer(given: dict[str, Any]) -> Offer:
    """Remove the values of `offer_options` from a command's options."""
    from bflnode.fl.tables.draft.draft_options import column_list

    return column_list(given.pop("columns", None) or ""), column_list(given.pop("exclude", None) or "")


def with_offer(source: "Source", offer: Offer, replaced: "Shard | None", *, is_chosen: bool) -> "Source":
    """A source with the offered columns of its data dictionary, if it has one.

    Args:
        source: as the options describe it.
        offer: the owner's choice. Without one, a table that is registered again offers no further column.
        replaced: the dataset of the same name.
        is_chosen: whether an option names the schema. Otherwise a registered table keeps its dictionary.
    """
    from bflnode.fl.tables.schemas.mapping import parse_answers
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tables.views.derivation import listed
    from bflnode.fl.tables.views.roles import offered
    from bflnode.node.data.datasets import TABLE

    before = Schema.from_bytes(replaced.schema) if replaced is not None and replaced.is_table else None
    is_table = source.data is not None and source.data[0] == TABLE and not source.text
    schema = before if before is not None and is_table and not is_chosen else source.table.schema
    if schema is None or not schema.is_dictionary:
        if any(offer):
            raise click.UsageError("--columns and --exclude need a data dictionary: give one with --schema.")
        return source
    kept = offered(schema, *offer)
    if before is not None and not offer[0]:
        known = {column.name for column in before.columns}
        if new := [column.name for column in kept.columns if column.name not in known]:
            if len(new) == len(kept.columns):
                raise CommandError("the table has offered none of these columns so far: name them with --columns")
            click.echo(f"warning: {listed(new)} stay unoffered: to offer more, name all with --columns", err=True)
            kept = offered(kept, exclude=new)
    unoffered = {column.name for column in schema.columns}
    if replaced is not None and before is not None:  # its mapping was checked against the whole dictionary
        mapping = parse_answers(replaced.answers, Path("the stored column mapping"))
        unoffered = unoffered.union(mapping.column, mapping.factor, mapping.offset, mapping.value)
    unoffered -= {column.name for column in kept.columns}
    return replace(source, table=replace(source.table, schema=kept, unoffered=frozenset(unoffered)))


def stored_table(store: "DatasetStore", source: str, offer: Offer) -> "Shard":
    """The table for a source `dataset:NAME`, with that dataset's keys and split. Raises `DatasetError`."""
    from bflnode.consensus.chain.terms import NO_BLOB
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tables.views.roles import as_table, dictionary_of, offered
    from bflnode.node.data.datasets import summary

    name = source.removeprefix(STORED)
    if name not in store.names():
        raise CommandError(f"there is no dataset {name!r}: `bflnode data list` shows them")
    if summary(store.path(name)).schema == NO_BLOB:
        raise CommandError(f"dataset {name} is not a table with a schema, so it cannot become a registered table")
    stored = store.keyed(store.for_private_use(name))
    if stored.dropped:
        text = f"dataset {name} lacks the {stored.dropped} rows that had no target: register its file to include them"
        click.echo(f"warning: {text}", err=True)
    return as_table(stored, offered(dictionary_of(Schema.from_bytes(stored.schema)), *offer))


def key_warnings(shard: "Shard | None") -> list[str]:
    """The warning for a table without identifiers."""
    from bflnode.fl.tables.views.keys import NO_IDENTIFIER_WARNING

    return [NO_IDENTIFIER_WARNING] if shard is not None and shard.is_table and not shard.unit else []


def table_json(found: "Summary", path: Path) -> dict[str, Any] | None:
    """A registered table's offered columns and their definitions; None for other datasets."""
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.node.privacy.datasets.table_content import empty_columns

    if not found.is_table:
        return None
    dictionary = Schema.from_bytes(found.dictionary)
    return {
        "columns": [column.name for column in dictionary.columns],
        "empty_columns": list(empty_columns(path)),
        "dictionary": dictionary.to_document(),
    }
