"""Record linkage between two tables, whatever their schemas and file formats.

Cells become 64-bit tokens that do not depend on centre, scale or notation. Columns are paired, and `overlap` tests
whether more rows agree in the paired columns than chance explains. A stored table is traced from its own values, so
datasets of every release can be compared. Tokens are unkeyed: they are as confidential as the cells, and never stored.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.overlap import shared_records, value_fingerprints
from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, Shard, as_float, content_digest
from bflnode.fl.data.splitting import all_records
from bflnode.fl.support.bulk import sorted_distinct
from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.mapping import ColumnMapping, parse_mapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.cells import match_keys
from bflnode.fl.tables.values.raw import cell_text
from bflnode.fl.tables.values.table import Column, Table, name_key

Tokens = NDArray[np.uint64]

MISSING = np.uint64(0)

DIGITS = 5
"""Significant digits of a number's token: they survive float32, in a file or in encoded inputs."""

ROUNDING_POINT = 0.4637
"""Added before rounding down. With 0.5, numbers that end in 5 would round either way, by their last bit."""

MAX_COMPARED_COLUMNS = 32
"""Columns that are compared: far more than a row needs to be unique."""

MAX_SOURCE_COLUMNS = 2000
"""Columns of a file that are searched for those of a stored table; bounds the time for very wide files."""

MIN_DISTINCT = 20
"""Distinct values that a column needs to be paired without a name, and distinct rows that a comparison needs.
With fewer, two independent samples can have equal counts by design or by chance."""

MAX_RETRIED_CELLS = 20_000_000
"""Cells in all comparisons that leave out one column, which bounds their time to a few seconds."""


@dataclass(frozen=True, slots=True, eq=False)
class TracedColumn:
    """One column of a table.

    Attributes:
        names: the `name_key` of its name in the schema and in the site's file; none in an array and for texts.
        forms: (rows,) tokens in each form that another table may have, such as the schema's unit and the file's.
    """

    names: frozenset[str]
    forms: tuple[Tokens, ...]


Trace = tuple[TracedColumn, ...]

_Pair = tuple[Tokens, Tokens]


def trace_table(table: Table) -> Trace:
    """The columns of a file as it was read, including those that no schema uses."""
    return tuple(
        TracedColumn(frozenset({name_key(column.name)}), _file_forms(column))
        for column in table.columns[:MAX_SOURCE_COLUMNS]
    )


def trace_shard(shard: Shard) -> Trace:
    """The first columns of a table or an array of rows, or the digests of embedded texts; empty for other data.

    Raises:
        DatasetError: the stored schema or column mapping is damaged.
    """
    encoder = shard.preprocessing.encoder
    if encoder is not None and encoder.modality == "text" and (digests := all_records(shard).digests) is not None:
        return (TracedColumn(frozenset(), (digests,)),)
    if not shard.schema:
        return _trace_array(shard) if encoder is None and shard.input_shape[:2] == (1, 1) else ()
    data, schema = all_records(shard), Schema.from_bytes(shard.schema)
    mapping = parse_mapping(shard.answers, Path("the stored column mapping"))
    found: list[tuple[SchemaColumn, NDArray[np.float64]]] = []
    for index, (column, part) in enumerate(zip(schema.columns[:MAX_COMPARED_COLUMNS], schema.parts, strict=False)):
        found.append(
            (column, _decoded(column, data.inputs[:, 0, 0, part]) if data.exact is None else data.exact[:, index])
        )
    for index, outcome in ((EXACT_TARGET, schema.numeric_target), (EXACT_TIME, schema.time)):
        if outcome is not None and data.exact is not None:
            found.append((outcome, data.exact[:, index]))
    return tuple(_stored_column(column, values, mapping) for column, values in found)


def linked_rows(new: Trace, known: Trace) -> int:
    """The number of rows in both tables that chance does not explain; 0 does not prove that there are none.

    Columns are paired by name, and failing that by their values. One paired column may differ throughout, as an
    updated follow-up time does.
    """
    link = _link(new, known)
    return 0 if link is None else link[0]


def linked_values(new: Trace, known: Trace) -> tuple[Tokens, Tokens] | None:
    """(rows, columns) tokens of both tables in the columns by which `linked_rows` links them; None if it does not."""
    link = _link(new, known)
    return None if link is None else link[1:]


def row_values(trace: Trace, names: Sequence[frozenset[str]]) -> NDArray[np.uint64] | None:
    """(rows, columns) tokens of the columns with one of these names each; None if the trace lacks any."""
    found = [next((one.forms[0] for one in trace if one.names & wanted), None) for wanted in names]
    columns = [tokens for tokens in found if tokens is not None]
    return np.stack(columns, axis=1) if columns and len(columns) == len(names) else None


def _link(new: Trace, known: Trace) -> tuple[int, Tokens, Tokens] | None:
    named = list(_pairs(new, known, by_name=True))
    return _linked(named) or _linked(_pairs_by_value(new, known, named))


def _linked(pairs: Sequence[_Pair]) -> tuple[int, Tokens, Tokens] | None:
    if not pairs:
        return None
    new, known = (np.stack(side, axis=1) for side in zip(*pairs, strict=True))
    if shared := _shared(new, known):
        return shared, new, known
    if len(pairs) > 2 and (new.size + known.size) * len(pairs) <= MAX_RETRIED_CELLS:
        for left_out in range(len(pairs)):
            one, other = np.delete(new, left_out, axis=1), np.delete(known, left_out, axis=1)
            shared = _shared(one, other)
            if 2 * shared >= min(len(new), len(known)):  # each further test is a further chance of a false match
                return shared, one, other
    return None


def _shared(new: NDArray[np.uint64], known: NDArray[np.uint64]) -> int:
    return shared_records(value_fingerprints(new), value_fingerprints(known, min_distinct=MIN_DISTINCT))


def _pairs_by_value(new: Trace, known: Trace, named: Sequence[_Pair]) -> list[_Pair]:
    """Pairs of columns with mostly the same values. One pair alone could be two row numbers, unless it is of texts."""
    pairs = list(_pairs(new, known, by_name=False))
    has_texts = any(len(trace) == 1 and not trace[0].names for trace in (new, known))
    is_new = {(id(one), id(other)) for one, other in pairs} != {(id(one), id(other)) for one, other in named}
    return pairs if is_new and (len(pairs) > 1 or has_texts) else []


def _pairs(new: Trace, known: Trace, *, by_name: bool) -> Iterator[_Pair]:
    """For each known column, its form and the form of a new column that have the most values in common."""
    values: dict[int, Tokens] = {}

    def distinct(tokens: Tokens) -> Tokens:
        if id(tokens) not in values:
            values[id(tokens)] = sorted_distinct(tokens[tokens != MISSING])
        return values[id(tokens)]

    def similarity(pair: _Pair) -> float:
        one, other = map(distinct, pair)
        shared = len(np.intersect1d(one, other, assume_unique=True))
        is_enough = by_name or (shared >= MIN_DISTINCT and 2 * shared >= min(len(one), len(other)))
        return shared / (len(one) + len(other)) if shared and is_enough else 0.0

    for column in known:
        forms = [form for one in new if not by_name or one.names & column.names for form in one.forms]
        best = max(((form, own) for form in forms for own in column.forms), key=similarity, default=None)
        if best is not None and similarity(best):
            yield best


def _trace_array(shard: Shard) -> Trace:
    """Reading an array may have divided it by 255."""
    columns = as_float(all_records(shard).inputs[..., :MAX_COMPARED_COLUMNS])[:, 0, 0].T.astype(np.float64)
    return tuple(TracedColumn(frozenset(), (_number_tokens(one), _number_tokens(255 * one))) for one in columns)


def _file_forms(column: Column) -> tuple[Tokens, ...]:
    if column.numbers is not None:
        return (_number_tokens(column.numbers),)
    cells, codes = column.cells()
    texts = [cell_text(cell) for cell in cells]
    digests = np.array([content_digest(text.encode(errors="replace")) for text in texts], dtype=np.uint64)
    assert column.texts is not None, "a column has numbers or texts"
    return np.where(column.texts.astype(bool), _text_tokens(texts)[codes], MISSING), digests[codes]


def _stored_column(column: SchemaColumn, values: NDArray[np.float64], mapping: ColumnMapping) -> TracedColumn:
    """A column in the schema's terms, and in those of the site's file if the column mapping translates it."""
    names = frozenset(map(name_key, filter(None, (column.name, mapping.column.get(column.name)))))
    if isinstance(column, NumberColumn):
        factor, offset = mapping.factor.get(column.name) or 1.0, mapping.offset.get(column.name, 0.0)
        own = () if (factor, offset) == (1.0, 0.0) else (_number_tokens((values - offset) / factor),)
        return TracedColumn(names, (_number_tokens(values), *own))
    codes = np.where(np.isnan(values), len(column.levels), values).astype(np.int64)
    spelt = {level: text for text, level in mapping.value.get(column.name, {}).items()}
    spellings = dict.fromkeys((column.levels, tuple(spelt.get(level, level) for level in column.levels)))
    return TracedColumn(names, tuple(np.append(_text_tokens(levels), MISSING)[codes] for levels in spellings))


def _decoded(column: SchemaColumn, inputs: NDArray[np.float32] | NDArray[np.uint8]) -> NDArray[np.float64]:
    """Undo the encoding, for tables that were stored without their values. Clipped numbers stay clipped."""
    first = inputs[:, 0].astype(np.float64)
    if isinstance(column, NumberColumn):
        values = column.centre + column.scale * (np.sinh(first) if column.transform else first)
        values[np.abs(values) < abs(column.centre) * 1e-6] = 0.0  # what float32 leaves of a zero
    elif len(column.levels) == 2:
        values = np.where(first == 0, np.nan, first > 0)
    else:
        levels = inputs[:, : len(column.levels)]
        values = np.where(levels.any(axis=1), levels.argmax(axis=1), np.nan)
    return np.where(inputs[:, -1] != 0, np.nan, values) if column.has_indicator else values


def _number_tokens(numbers: NDArray[np.float64]) -> Tokens:
    with np.errstate(all="ignore"):
        exponents = np.floor(np.log10(np.abs(numbers)) + 1e-6) - (DIGITS - 1)
        digits = np.floor(numbers / 10.0**exponents + ROUNDING_POINT)
        packed = np.where(np.isfinite(digits), exponents * 10.0 ** (DIGITS + 1) + digits, 0.5)
    return np.where(np.isnan(numbers), MISSING, packed.view(np.uint64))


def _text_tokens(texts: Sequence[str]) -> Tokens:
    """A text that spells a number has that number's token, since a level may be a number in another table."""
    numbers = np.array([_number(text) for text in texts], dtype=np.float64)
    words = np.array([content_digest(key.encode(errors="replace")) for key in match_keys(texts)], dtype=np.uint64)
    return np.where(np.isnan(numbers), words, _number_tokens(numbers))


def _number(text: str) -> float:
    try:
        return float(text.replace(",", "."))
    except ValueError:
        return np.nan
