"""Findings that imports, commands or predictions treat specially."""

from .findings import Finding, UnitFinding


class UnlistedFinding(Finding):
    """Values that a categorical column does not list. Its `answers` count them as `other`, with the owner's consent."""

    __slots__ = ()


class WeakUnitFinding(UnitFinding):
    """A distribution that another population explains as well as another unit. Training accepts it."""

    __slots__ = ()
