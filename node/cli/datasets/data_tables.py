"""The options that choose a table's offered columns, and how commands show a registered table."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import Function

if TYPE_CHECKING:
    from bflnode.node.ingest.datasets import Summary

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
