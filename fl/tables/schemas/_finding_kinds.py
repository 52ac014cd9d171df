"""Findings that imports, commands or predictions treat specially."""

from dataclasses import dataclass

from .findings import Finding, UnitFinding


class UnlistedFinding(Finding):
    """Values that a categorical column does not list. Its `answers` count them as `other`, with the owner's consent."""

    __slots__ = ()


class OtherFinding(Finding):
    """Unlisted values that count as the column's level `other`, and need no answer."""

    __slots__ = ()


class UnmatchedFinding(Finding):
    """A categorical column without any listed value. It may have another coding, so no flag or suggestion covers it."""

    __slots__ = ()


class AbsentFinding(Finding):
    """An input column that the file lacks, unless one of the file's unused columns has it."""

    __slots__ = ()


class ZeroFinding(Finding):
    """Zeros that the schema treats as real values. Its `answers` count them as missing."""

    __slots__ = ()


class RecodedFinding(Finding):
    """Codes that contradict a hint after the column mapping has changed them. An inherited mapping is refused."""

    __slots__ = ()


class WeakUnitFinding(UnitFinding):
    """A distribution that another population explains as well as another unit. Training accepts it."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class CodeFinding(Finding):
    """Codes that contradict a hint. Its `answers` shift or swap them, and `unchanged` confirms them."""

    unchanged: tuple[str, ...] = ()
