"""A schema's columns as a `gam` model encodes them."""

from bflnode.fl.models.gam import Column

from .schemas.columns import NumberColumn
from .schemas.schema import Schema


def gam_columns(schema: Schema) -> tuple[Column, ...]:
    """The encoding of each column."""
    return tuple(
        Column(0 if isinstance(column, NumberColumn) else len(column.levels), column.has_indicator)
        for column in schema.columns
    )
