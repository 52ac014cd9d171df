"""Reads a trial's dataset with its persons, so that it can be divided between them."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from bflnode.fl.data.samples import DatasetError, Shard, naming
from bflnode.fl.linkage.table_matching import Tokens
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions, split_off_tests
from bflnode.fl.loaders.texts import read_texts, with_persons
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.checks.questions import open_questions
from bflnode.fl.tables.loading import TableOptions, load_table, read_site
from bflnode.fl.tables.schemas.mapping import mapping_beside
from bflnode.fl.tables.schemas.persons import likely_persons, persons_across_sites
from bflnode.fl.tables.schemas.translation import NOTHING, translated_labels
from bflnode.fl.tables.values.table import Table
from bflnode.node.ingest.datasets import TABLE
from bflnode.node.membership.founding.introducing import founders_data, learnt_first
from bflnode.node.membership.founding.network_file import Agreement
from bflnode.node.membership.founding.sites import Site, SiteNetworkOptions


def read_with_persons(
    agreement: Agreement,
    site: Site,
    wish: SiteNetworkOptions,
    progress: Progress,
    *,
    is_one_of_several: bool = False,
    unused: frozenset[str] = frozenset(),
) -> Shard:
    """All samples as a founder's node reads them. `units` has their persons, even if no option names that column.

    `unused` are the columns that a drafted schema has left out, and the column mapping may still name.
    """
    network, source = agreement.network, site.source_with(wish)
    persons = persons_across_sites if is_one_of_several else likely_persons
    if network.columns is not None and site.kind == TABLE:
        return _read_table(
            site.path, replace(source.table, schema=network.columns, unoffered=unused), persons, progress
        )
    if network.needs_code_approval and site.read is not None:
        return site.read
    whole, _ = founders_data(network, learnt_first(agreement.task), source, progress)
    if whole is None:  # the recipe would take the folder as it is
        return load(site.kind, site.path, LoadOptions(labels=source.labels, is_for_new_model=True, progress=progress))
    if site.kind != TABLE or whole.unit:
        return whole
    table = TableOptions(target=network.target, unit=wish.unit)
    rows = read_texts(site.path, LoadOptions(text=network.text, table=table))
    return with_persons(whole, rows.texts, persons(rows.table), always=is_one_of_several)


def _read_table(
    path: Path, options: TableOptions, find_persons: Callable[[Table], Tokens], progress: Progress
) -> Shard:
    assert options.schema is not None, "the network has one"
    read = read_site(path, options, progress)
    if serious := [finding for finding in read.check(options.schema).findings if finding.is_serious]:
        questions = " ".join(open_questions(replace(read.table, doubts=()), serious))
        raise DatasetError(
            f"{path}: {questions} (write such lines into {mapping_beside(path)}, the column mapping file)"
        )
    site = load_table(path, options, progress)
    is_used = translated_labels(read.table, options.schema, read.answers)[0] != NOTHING
    persons = site.data.units if site.unit else find_persons(read.table)[is_used]
    with naming(path):
        whole = split_off_tests(replace(site.data, units=persons))
    return replace(whole, schema=site.schema.to_bytes(), answers=site.answers_text, unit=site.unit)


def with_declared_units(shard: Shard) -> Shard:
    """A column such as `id` that does not repeat at a site only guides the hold-out, and is no privacy unit."""
    if shard.unit:
        return shard
    return replace(shard, train=replace(shard.train, units=None), test=replace(shard.test, units=None))
