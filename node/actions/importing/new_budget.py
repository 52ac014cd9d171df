"""Reads an export for a new privacy budget like the site's earlier exports."""

from bflnode.node.ingest.datasets import TABLE
from bflnode.node.ingest.replacement import Replacement
from bflnode.node.ingest.source import DataSource
from bflnode.node.owner.inheritance import RelatedDatasets
from bflnode.node.privacy.datasets.people import file_people
from bflnode.node.privacy.datasets.store import DatasetStore


def earlier_export(store: DatasetStore, relatives: RelatedDatasets, source: DataSource) -> str:
    """The stored table that has persons of a new file, and whose dictionary and mapping therefore apply; or empty."""
    kind, path = source.data or ("", None)
    if kind != TABLE or source.text:
        return ""
    for name in store.by_preference():
        holder = relatives.holders[name]
        if holder.unit and holder.people.shard is not None and holder.people.shard.schema:
            options = Replacement(name, store.path(name), source).source.table
            if holder.has_identifiers_of(file_people(kind, path, options)):
                return name
    return ""
