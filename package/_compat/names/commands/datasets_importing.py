"""The released steps of `data add`, which print their warnings and raise click's exceptions."""

from dataclasses import replace

import click

from bflnode.fl.data.samples import Shard
from bflnode.node.commands.console.options import CommandError, command_errors
from bflnode.node.commands.console.output import reading_bar
from bflnode.node.commands.datasets.data_policy import print_warnings
from bflnode.node.commands.datasets.data_tables import STORED, Offer
from bflnode.node.config.home import Home, HomeError
from bflnode.node.data.ingest import Learnt, Source
from bflnode.node.data.offers import NoDictionaryError, with_offered_columns
from bflnode.node.operations import sources
from bflnode.node.privacy.datasets.store import DatasetStore


def with_offer(source: Source, offer: Offer, replaced: Shard | None, *, is_chosen: bool) -> Source:
    """See `with_offered_columns`."""
    try:
        chosen = replace(source, columns=offer[0], exclude=offer[1])
        offered, warnings = with_offered_columns(chosen, replaced, is_chosen=is_chosen)
    except NoDictionaryError as error:
        raise click.UsageError(str(error)) from error
    except HomeError as error:
        raise CommandError(str(error)) from error
    print_warnings(warnings)
    return replace(source, table=offered.table)


@command_errors()
def stored_table(store: DatasetStore, source: str, offer: Offer) -> Shard:
    """The table for a source `dataset:NAME`."""
    name = source.removeprefix(STORED)
    table, warnings = sources.stored_table(store, name, Source(columns=offer[0], exclude=offer[1]))
    print_warnings(warnings)
    return table


@command_errors()
def read_dataset(home: Home, source: Source, task: Learnt | None, encoder: str, replaced: Shard | None) -> Shard:
    """Read and preprocess a source, with a progress bar."""
    with reading_bar() as progress:
        return sources.read_dataset(home, source, task, encoder, replaced, progress)
