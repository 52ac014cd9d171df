"""Sets of positions as bytes: a bit for each, least significant first, in as few bytes as they need."""

from collections.abc import Set


def bitmap(positions: Set[int], count: int) -> bytes:
    """The bitmap of these positions, each below `count`."""
    return sum(1 << position for position in positions).to_bytes((count + 7) // 8, "little")


def has_bit(bits: bytes, position: int) -> bool:
    """Whether a position is in a bitmap; none is that lies beyond its end."""
    return position // 8 < len(bits) and bool(bits[position // 8] >> position % 8 & 1)


def is_bitmap(bits: bytes, count: int) -> bool:
    """Whether bytes are a bitmap of `count` positions: of its length, with zeros in what is left of the last byte."""
    return len(bits) == (count + 7) // 8 and not int.from_bytes(bits, "little") >> count
