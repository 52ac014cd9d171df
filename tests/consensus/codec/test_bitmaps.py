"""Sets of positions as bytes."""

from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.codec.bitmaps import bitmap, has_bit, is_bitmap


def test_positions_are_bits_the_least_significant_first() -> None:
    assert bitmap({0, 3, 8}, 9) == b"\x09\x01"
    assert bitmap(set(), 0) == b""


@given(st.sets(st.integers(0, 39)))
def test_a_bitmap_has_the_positions_that_it_was_made_of(positions: set[int]) -> None:
    bits = bitmap(positions, 40)

    assert {position for position in range(64) if has_bit(bits, position)} == positions


def test_another_length_or_a_bit_too_many_makes_no_bitmap() -> None:
    assert is_bitmap(b"\xff\x01", 9)
    assert not is_bitmap(b"\xff\x02", 9)
    assert not is_bitmap(b"\xff", 9)
    assert not is_bitmap(b"\xff\x01\x00", 9)
