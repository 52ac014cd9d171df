"""The records of an Arrow table's rows."""

import datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.fl.data.arrow_rows import decode_rows, encode_rows, is_storable

LEAVES = {
    pa.int8(): st.integers(-128, 127),
    pa.uint64(): st.integers(0, 2**64 - 1),
    pa.float32(): st.floats(width=32, allow_nan=False),
    pa.bool_(): st.booleans(),
    pa.string(): st.text(max_size=4),
    pa.large_string(): st.text(max_size=4),
    pa.binary(): st.binary(max_size=4),
    pa.binary(2): st.binary(min_size=2, max_size=2),
    pa.date32(): st.just(datetime.date(2020, 2, 29)),
    pa.decimal128(5, 2): st.just(Decimal("1.25")),
    pa.null(): st.none(),
}

TYPES = st.recursive(
    st.sampled_from(list(LEAVES)),
    lambda inner: (
        inner.map(pa.list_)
        | inner.map(pa.large_list)
        | inner.map(lambda one: pa.list_(one, 2))
        | st.lists(inner, min_size=1, max_size=2).map(lambda fields: pa.struct(zip("ab", fields, strict=False)))
    ),
    max_leaves=4,
)


def values(kind):
    if kind in LEAVES:
        return st.none() | LEAVES[kind]
    if pa.types.is_struct(kind):
        return st.none() | st.fixed_dictionaries({field.name: values(field.type) for field in kind})
    size = getattr(kind, "list_size", None)
    return st.none() | st.lists(values(kind.value_type), min_size=size or 0, max_size=size or 3)


@pytest.mark.slow
@given(TYPES.flatmap(lambda kind: st.lists(values(kind), min_size=2, max_size=6).map(lambda one: pa.array(one, kind))))
def test_a_record_has_its_own_row_and_nothing_of_the_others(column):
    rows, records = column.to_pylist(), encode_rows([column]).tolist()

    (reversed_column,) = decode_rows(records[::-1], [column.type])

    assert (reversed_column.type, reversed_column.to_pylist()) == (column.type, rows[::-1])
    assert records == [encode_rows([pa.array([row], column.type)])[0] for row in rows]
    assert records[1:] == encode_rows([column[1:]]).tolist()


def test_views_and_extension_types_are_kept():
    tensors = pa.ExtensionArray.from_storage(
        pa.fixed_shape_tensor(pa.int8(), [2]), pa.array([[1, 2], None], pa.list_(pa.int8(), 2))
    )
    columns = [pa.array([None, "more than twelve bytes"], pa.string_view()), tensors]

    assert decode_rows(encode_rows(columns), [one.type for one in columns]) == columns
    assert not is_storable(pa.list_(pa.dictionary(pa.int8(), pa.string())))


def test_a_damaged_record_is_refused():
    column = pa.array([["ab", None], ["c"]])
    first, second = encode_rows([column])
    damaged = [first[:size] for size in range(len(first))] + [first + b"\0", first.replace(b"ab", b"\xff\xff")]

    for record in damaged:
        with pytest.raises(ValueError, match="record"):
            decode_rows([second, record], [column.type])
