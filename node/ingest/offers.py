"""Narrows a data dictionary to the columns that the owner offers, before the table is read."""

from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.tables.schemas.columns import comparable
from bflnode.fl.tables.schemas.mapping import parse_mapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.derivation import NotDerivableError, derivation, listed
from bflnode.fl.tables.views.roles import names_outside, offered
from bflnode.node.config.home import HomeError

from .datasets import TABLE
from .source import DataSource


class NoDictionaryError(DatasetError):
    """Columns were chosen for data that is not a table with a data dictionary."""


def with_offered_columns(
    source: DataSource,
    replaced: Shard | None,
    *,
    is_chosen: bool,
    recorded: Collection[str] = (),
    withheld: Collection[str] = (),
) -> tuple[DataSource, list[str]]:
    """A source with the offered columns of its data dictionary, if it has one, and warnings.

    Args:
        source: with the owner's choice. Without `columns`, a table that is registered again offers no further column.
        replaced: the dataset of the same name.
        is_chosen: whether an option names the schema. Otherwise a registered table keeps its dictionary.
        recorded: the columns that the table offered before a restore; empty if it is new.
        withheld: the columns that the home's other tables withhold. A new table offers them only through `columns`.
    """
    before = Schema.from_bytes(replaced.schema) if replaced is not None and replaced.is_table else None
    is_table = source.data is not None and source.data[0] == TABLE and not source.text
    schema = before if before is not None and is_table and not is_chosen else source.table.schema
    if is_table and schema is not None:
        unused = names_outside(schema, source.exclude)
        exclude = tuple(name for name in source.exclude if name not in unused)
        source = replace(source, exclude=exclude, table=replace(source.table, excluded=unused))
    if not is_table or schema is None or not schema.is_dictionary:
        if source.columns or source.exclude:
            raise NoDictionaryError("--columns and --exclude need a data dictionary: give one with --schema.")
        return source, []
    stored = {comparable(column.name) for column in schema.columns}
    if schema is before and (absent := [name for name in source.columns if comparable(name) not in stored]):
        raise DatasetError(
            f"the table does not offer {listed(absent)} so far, only {listed([one.name for one in schema.columns])}: "
            "to offer more, give the whole dictionary with --schema (a network's is config/schema.toml in the home)"
        )
    kept, warnings = offered(schema, source.columns, source.exclude), []
    known = recorded if before is None else {column.name for column in before.columns}
    new = [column.name for column in kept.columns if column.name not in known]
    if not known:
        new = [name for name in new if name in withheld]
    if new and not source.columns:
        if len(new) == len(kept.columns):
            who = "the table has" if known else "your tables have"
            raise HomeError(f"{who} offered none of these columns so far: name them with --columns")
        fact = f"still withholds {listed(new)}" if known else f"withholds {listed(new)}, as your other tables do"
        warnings.append(f"the table {fact}: to offer more, name all with --columns, and give --schema")
        kept = offered(kept, exclude=new)
    unoffered = {column.name for column in schema.columns}
    if replaced is not None and before is not None:  # its mapping was checked against the whole dictionary
        mapping = parse_mapping(replaced.answers, Path("the stored column mapping"))
        unoffered = unoffered.union(mapping.column, mapping.factor, mapping.offset, mapping.value)
    unoffered -= {column.name for column in kept.columns}
    return replace(source, table=replace(source.table, schema=kept, unoffered=frozenset(unoffered))), warnings


def for_founding_task(source: DataSource, schema: Schema | None, place: str) -> DataSource:
    """`with_offered_columns` for a new home, whose table must serve the founding task.

    Args:
        source: with the owner's choice.
        schema: the founding task's, if known.
        place: where the user can name a dictionary, for the message.

    Raises:
        HomeError: there is no dictionary, a column is unknown, or the task needs one that is not offered.
    """
    if not (source.columns or source.exclude):
        return source
    try:
        source, _ = with_offered_columns(source, None, is_chosen=True)
        if schema is not None and source.table.schema is not None:
            derivation(source.table.schema, schema)
    except NoDictionaryError as error:
        raise HomeError(f"--columns and --exclude need a table as --data, and a data dictionary {place}") from error
    except NotDerivableError as error:
        raise HomeError(
            f"the founding task cannot use a table that {error}: change --columns or --exclude, or make the home "
            "without data and use `bflnode data add` later"
        ) from error
    except DatasetError as error:
        raise HomeError(str(error)) from error
    return source
