"""Reads an export for a new privacy budget: like the site's earlier exports, and with its persons' identifiers."""

from bflnode.fl.dp.people import People
from bflnode.node.data._replacement import Replacement
from bflnode.node.data.datasets import TABLE
from bflnode.node.data.ingest import Source
from bflnode.node.formatting import listed
from bflnode.node.privacy.datasets.people import file_people
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.owner.importing import has_unit, with_unit
from bflnode.node.privacy.owner.inheritance import Relatives

from .errors import OperationError


def earlier_export(store: DatasetStore, relatives: Relatives, source: Source) -> str:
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


def with_likely_unit(source: Source, people: People) -> tuple[Source, list[str]]:
    """A source without a privacy unit, with the column that seems to identify its persons; and a warning if so.

    Raises:
        OperationError: several columns seem to.
    """
    if has_unit(source, people) or not (columns := list(people.likely_identifiers(()))):
        return source, []
    if columns[1:]:
        raise OperationError(
            f"a separate budget needs each person's identifier, which may be any of {listed(columns)}: give --unit"
        )
    warning = f"{columns[0]} is taken as the privacy unit, so that no person gets two budgets: --unit names another"
    return with_unit(source, columns[0]), [warning]
