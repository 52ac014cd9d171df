"""Tables of several sites in one place, as trials have them: a schema that fits all, and one table parted by site.

Sites of a real network never see each other's rows; one of them drafts, and the others check.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from bflnode.fl.samples import DatasetError

from .columns import NumberColumn, SchemaColumn
from .drafting import drafted, drafted_column
from .persons import likely_persons
from .schema import Schema
from .table import Column, Kind, Table
from .translation import distinct


def common_schema(tables: Sequence[Table], target: str, cuts: Sequence[float] = ()) -> Schema:
    """A schema with the columns of the largest site, and with the classes, levels and gaps of all.

    Usual numbers are those of the largest site: by them a site is noticed that has another unit. A column with a single
    value at each site is left out: it only says which site that is.

    Raises:
        DatasetError: there is no such target, or it can't be cut into classes.
    """
    largest = max(tables, key=lambda table: table.rows)
    found = ([_own(table, column.name) for table in tables] for column in largest.columns)
    columns = tuple(_stacked(own) for own in found if any(len(distinct(column)[0]) > 1 for column in own))
    # Equal identifiers at different sites are different persons.
    indices = [np.unique(likely_persons(table), return_inverse=True)[1] for table in tables]
    units = np.concatenate([own * len(tables) + site for site, own in enumerate(indices, 1)]).astype(np.uint64)
    schema = drafted(replace(largest, columns=columns, rows=len(units), units=units), target, cuts).schema
    usual = (
        _with_usual_numbers(column, largest, [_own(table, column.name) for table in tables])
        for column in schema.columns
    )
    return replace(schema, columns=tuple(usual))


def parted(table: Table, column: str) -> Mapping[str, Table]:
    """The rows of each site, by its name, and without the column that says it.

    Raises:
        DatasetError: there is no such column, or it names fewer than two sites.
    """
    own = table.column(column)
    names, places = distinct(own)
    if len(names) < 2:
        raise DatasetError(f"{table.path}: {own.name} names {len(names)} sites, and two are needed: choose another")
    others = replace(table, columns=tuple(other for other in table.columns if other is not own))
    return {name: others.rows_where(places == place) for place, name in enumerate(names)}


def _own(table: Table, name: str) -> Column:
    """A site's column, or one of gaps."""
    try:
        return table.column(name)
    except DatasetError:
        return Column(name, Kind.NUMBER, np.full(table.rows, np.nan))


def _stacked(columns: Sequence[Column]) -> Column:
    """One column with the rows of all: numbers where all sites that have values have numbers, else texts."""
    name, found = columns[0].name, [distinct(column) for column in columns]
    filled = [column for column, (texts, _) in zip(columns, found, strict=True) if texts]
    if all(column.numbers is not None for column in filled):
        numbers = [
            np.full(len(places), np.nan) if column.numbers is None else column.numbers
            for column, (_, places) in zip(columns, found, strict=True)
        ]
        return Column(name, Kind.NUMBER, np.concatenate(numbers), is_date=any(column.is_date for column in filled))
    cells = [np.array([*texts, None], dtype=object)[places] for texts, places in found]
    return Column(name, Kind.CATEGORY, texts=np.concatenate(cells))


def _with_usual_numbers(column: SchemaColumn, largest: Table, others: Sequence[Column]) -> SchemaColumn:
    usual = drafted_column(largest.column(column.name))
    if not isinstance(column, NumberColumn) or not isinstance(usual, NumberColumn):
        return column
    drafts = [column, *map(drafted_column, others)]
    missing = next((draft.missing for draft in drafts if isinstance(draft, NumberColumn) and draft.missing), ())
    return replace(usual, missing=missing, has_indicator=column.has_indicator or bool(missing))
