"""The record codec: each form of annotation, its bounds on both sides, and the path that a rejection names."""

import pickle
from copy import copy, deepcopy
from dataclasses import dataclass, make_dataclass
from enum import IntEnum
from typing import Annotated, Any

import pytest

from bflnode.consensus.codec.encoding import MAX_DEPTH, MAX_ITEMS, encode
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.records import Record, is_exact
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import FIXED_SIZES, AccountId, AtMost, Between, Hash


class Colour(IntEnum):
    RED = 1
    BLUE = 5


@dataclass(frozen=True, slots=True)
class Inner(Record):
    number: Annotated[int, Between(-3, 3)]


@dataclass(frozen=True, slots=True)
class Sample(Record):
    number: Annotated[int, Between(-3, 10)]
    flag: bool
    text: Annotated[str, AtMost(4)]
    data: Annotated[bytes, AtMost(4)]
    digest: Hash
    colour: Colour
    maybe: Annotated[int, Between(0, 9)] | None
    inner: Inner
    items: Annotated[tuple[Inner, ...], AtMost(2)]
    pair: tuple[bool, Hash]


FIELDS = ("number", "flag", "text", "data", "digest", "colour", "maybe", "inner", "items", "pair")
SAMPLE = Sample(
    number=7,
    flag=True,
    text="abcd",
    data=b"\x01\x02",
    digest=Hash(b"h" * 32),
    colour=Colour.BLUE,
    maybe=None,
    inner=Inner(-3),
    items=(Inner(1), Inner(2)),
    pair=(False, Hash(b"p" * 32)),
)
VALUE: Any = (7, True, "abcd", b"\x01\x02", b"h" * 32, 5, (), (-3,), ((1,), (2,)), (False, b"p" * 32))


def with_field(name: str, value: Any) -> Any:
    index = FIELDS.index(name)
    return (*VALUE[:index], value, *VALUE[index + 1 :])


def test_record_is_the_array_of_its_fields_in_order() -> None:
    assert SAMPLE.to_value() == VALUE
    assert SAMPLE.to_bytes() == encode(VALUE)


def test_record_comes_back_with_its_types() -> None:
    decoded = Sample.from_bytes(SAMPLE.to_bytes(), max_bytes=1000)
    assert decoded == SAMPLE
    assert isinstance(decoded.colour, Colour)
    assert isinstance(decoded.items[1], Inner)


@pytest.mark.parametrize(
    ("field", "value", "decoded"),
    [
        ("number", -3, -3),
        ("number", 10, 10),
        ("text", "", ""),
        ("data", b"", b""),
        ("data", b"1234", b"1234"),
        ("maybe", (0,), 0),
        ("maybe", (9,), 9),
        ("items", (), ()),
        ("colour", 1, Colour.RED),
    ],
)
def test_values_on_the_bounds_are_accepted(field: str, value: Any, decoded: Any) -> None:
    assert getattr(Sample.from_value(with_field(field, value)), field) == decoded


@pytest.mark.parametrize(
    ("field", "value", "path"),
    [
        ("number", -4, "Sample.number"),
        ("number", 11, "Sample.number"),
        ("number", True, "Sample.number"),
        ("number", b"\x01", "Sample.number"),
        ("number", "1", "Sample.number"),
        ("number", (1,), "Sample.number"),
        ("flag", 1, "Sample.flag"),
        ("flag", 0, "Sample.flag"),
        ("text", "abcde", "Sample.text"),
        ("text", b"abcd", "Sample.text"),
        ("text", "é", "Sample.text"),
        ("data", b"12345", "Sample.data"),
        ("data", "1234", "Sample.data"),
        ("digest", b"h" * 31, "Sample.digest"),
        ("digest", b"h" * 33, "Sample.digest"),
        ("digest", b"", "Sample.digest"),
        ("digest", "h" * 32, "Sample.digest"),
        ("colour", 2, "Sample.colour"),
        ("colour", True, "Sample.colour"),
        ("colour", "RED", "Sample.colour"),
        ("maybe", 1, "Sample.maybe"),
        ("maybe", (1, 2), "Sample.maybe"),
        ("maybe", (10,), "Sample.maybe"),
        ("inner", -3, "Sample.inner"),
        ("inner", (), "Sample.inner"),
        ("inner", (1, 2), "Sample.inner"),
        ("inner", (4,), "Sample.inner.number"),
        ("items", ((1,), (2,), (3,)), "Sample.items"),
        ("items", (1,), "Sample.items[0]"),
        ("items", ((1,), (9,)), "Sample.items[1].number"),
        ("items", b"", "Sample.items"),
        ("pair", (False,), "Sample.pair"),
        ("pair", (0, b"p" * 32), "Sample.pair[0]"),
        ("pair", (False, b"p" * 32, 1), "Sample.pair"),
    ],
)
def test_value_that_is_not_what_the_annotation_says_is_rejected_with_its_path(
    field: str, value: Any, path: str
) -> None:
    with pytest.raises(Rejection) as refused:
        Sample.from_value(with_field(field, value))
    assert (refused.value.reason, refused.value.values["field"]) == (Reason.MALFORMED, path)


@pytest.mark.parametrize("value", [VALUE[:-1], (*VALUE, 0), (), 7, b"", "", True])
def test_record_with_missing_or_extra_fields_is_rejected(value: Any) -> None:
    with pytest.raises(Rejection) as refused:
        Sample.from_value(value)
    assert (refused.value.reason, refused.value.values["field"]) == (Reason.MALFORMED, "Sample")


def test_bytes_above_the_limit_are_rejected_as_too_large() -> None:
    data = SAMPLE.to_bytes()
    with pytest.raises(Rejection) as refused:
        Sample.from_bytes(data, max_bytes=len(data) - 1)
    assert refused.value.reason is Reason.TOO_LARGE


@pytest.mark.parametrize("kind", FIXED_SIZES, ids=lambda kind: kind.__name__)
def test_identifiers_have_exactly_their_size(kind: Any) -> None:
    @dataclass(frozen=True)
    class Holder(Record):
        identifier: kind

    # The annotation is a local name, which get_type_hints can't look up.
    Holder.__annotations__["identifier"] = kind
    size = FIXED_SIZES[kind]
    assert Holder.from_value((b"x" * size,)).identifier == b"x" * size
    for other in (size - 1, size + 1):
        with pytest.raises(Rejection, match=f"size={other}, expected={size} to {size}"):
            Holder.from_value((b"x" * other,))


def test_annotation_without_a_bound_is_our_own_fault() -> None:
    @dataclass(frozen=True)
    class Unbounded(Record):
        number: int

    with pytest.raises(AssertionError, match="no wire format"):
        Unbounded(1).to_bytes()


def test_encoding_a_field_of_a_wrong_type_is_our_own_fault() -> None:
    with pytest.raises(AssertionError):
        Inner(1.5).to_bytes()  # type: ignore[arg-type]  # the fault under test


def test_account_ids_are_not_checked_for_being_points_of_the_curve() -> None:
    """Cheap and the same everywhere: a key that is none can sign nothing."""

    @dataclass(frozen=True)
    class Holder(Record):
        account: AccountId

    assert Holder.from_value((b"\xff" * 32,)).account == b"\xff" * 32


@dataclass(frozen=True, slots=True)
class Grown(Record):
    """`Inner` with two fields more."""

    number: Annotated[int, Between(-3, 3)]
    later: Annotated[int, Between(0, 9)] = 4
    latest: Annotated[tuple[Inner, ...], AtMost(2)] = ()


@pytest.mark.parametrize(
    ("record", "value"),
    [
        (Grown(1), (1,)),
        (Grown(1, 5), (1, 5)),
        (Grown(1, 4, (Inner(2),)), (1, 4, ((2,),))),
    ],
)
def test_a_run_of_defaults_at_the_end_is_not_encoded(record: Grown, value: Any) -> None:
    assert record.to_value() == value
    assert Grown.from_value(value) == record


def test_a_record_that_grew_reads_and_writes_the_bytes_of_before() -> None:
    before = Inner(3).to_bytes()
    assert deepcopy(Grown.from_bytes(before, max_bytes=100)).to_bytes() == before


@pytest.mark.parametrize(("value", "field"), [((1, 4), "later"), ((1, 4, ()), "latest"), ((1, 5, ()), "latest")])
def test_a_default_that_somebody_encoded_is_refused(value: Any, field: str) -> None:
    with pytest.raises(Rejection) as caught:
        Grown.from_value(value)
    assert caught.value.reason is Reason.MALFORMED
    assert dict(caught.value.values)["field"] == f"Grown.{field}"


@dataclass(frozen=True, slots=True)
class Derived(Inner):
    pass


@dataclass(frozen=True)
class Outer(Record):
    packed: Annotated[Sample | None, AtMost(90)] = None
    many: Annotated[tuple[bool, ...], AtMost(MAX_ITEMS + 1)] = ()
    count: Annotated[int, Between(0, 9)] = 0


@dataclass(frozen=True, slots=True)
class Even(Record):
    number: Annotated[int, Between(0, 9)]

    @classmethod
    def from_value(cls, value, name=""):
        if value[0] % 2:
            raise Rejection(Reason.MALFORMED, field=name)
        return super(Even, cls).from_value(value, name)


SMALL_SAMPLE = replace(SAMPLE, text="", data=b"", items=())

INEXACT_FIELDS = [
    ("number", True),
    ("number", 11),
    ("number", Colour.RED),
    ("flag", 1),
    ("text", "abcde"),
    ("text", "é"),
    ("data", bytearray(b"a")),
    ("digest", b"short"),
    ("colour", 5),
    ("maybe", 10),
    ("inner", Inner(4)),
    ("inner", Derived(1)),
    ("items", [Inner(1)]),
    ("items", (Inner(1),) * 3),
    ("items", (Inner(1), Inner(False))),
    ("pair", [False, b"p" * 32]),
    ("pair", (0, b"p" * 32)),
    ("number", -4),
    ("digest", b"h" * 33),
]


@pytest.mark.parametrize(
    "record",
    [
        *(replace(SAMPLE, **{name: content}) for name, content in INEXACT_FIELDS),
        Outer(count=False),
        Outer(many=(True,) * (MAX_ITEMS + 1)),
        Outer(SAMPLE),
        Outer(replace(SMALL_SAMPLE, colour=5)),
        Even(1),
    ],
)
def test_a_record_that_its_bytes_would_not_give_back_is_not_exact(record):
    assert not is_exact(record)


def test_an_exact_record_that_is_nested_too_deeply_is_not_encoded():
    record = Inner(1)
    for _ in range(MAX_DEPTH):
        assert record.to_bytes() == encode(record.to_value())
        record = make_dataclass("Wrapper", [("inner", type(record))], bases=(Record,), frozen=True)(record)
    assert is_exact(record)
    with pytest.raises(AssertionError, match="nested deeper"):
        record.to_bytes()


@pytest.mark.parametrize(
    "record", [replace(SAMPLE), replace(SAMPLE, maybe=9), Outer(count=1), Outer(SMALL_SAMPLE, (True,), 1)]
)
def test_an_exact_record_keeps_its_value_and_copies_convert_their_own(record):
    before = record.to_value()
    assert is_exact(record)
    assert record.to_value() is record.to_value()
    for other in (record, copy(record), deepcopy(record), pickle.loads(pickle.dumps(record))):
        assert (other, other.to_value()) == (record, before)
    assert deepcopy(record).to_value() is not record.to_value()


def test_a_changed_copy_of_a_record_that_was_read_has_its_own_value_and_shares_the_other_parts():
    changed = replace(Sample.from_value(VALUE), number=8)
    assert changed.to_value() == with_field("number", 8)
    assert changed.to_value()[7] is VALUE[7]


def test_a_record_with_a_mutable_part_keeps_no_value():
    record = replace(SAMPLE, items=[])
    assert not is_exact(record)
    assert record.to_value() == with_field("items", ())
    record.items.append(Inner(1))
    assert record.to_value() == with_field("items", ((1,),))
