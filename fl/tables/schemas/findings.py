"""Schema mismatches: `Finding`, the kinds that imports, commands or predictions treat specially, and shared wording."""

from collections.abc import Mapping
from dataclasses import dataclass

from bflnode.fl.data.samples import printable

from .schema_text import toml_key, toml_value

MOST = 0.2
"""Above this ratio of invalid to valid values, a column is misunderstood rather than dirty."""

FEWEST = 3
"""Fewer invalid values than this are taken for typing errors."""

SHOWN_VALUES = 5
"""Values that a message names."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A mismatch between a table and the schema.

    Attributes:
        column: the name in the schema; empty for the whole table.
        text: the problem and the next step, in a sentence or two.
        answers: suggested lines for the column mapping file; empty if there is no suggestion.
        is_serious: whether the table is refused until the mismatch is resolved.
        is_safe: whether the suggestion is certain enough to be accepted without review.
    """

    column: str
    text: str
    answers: tuple[str, ...] = ()
    is_serious: bool = False
    is_safe: bool = False


class UnitFinding(Finding):
    """A column whose values may be in another unit than the schema's."""

    __slots__ = ()


class ConversionFinding(Finding):
    """Values that fit only without their mapped conversion. For a prediction, the table's own mapping confirms it."""

    __slots__ = ()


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


def are_many(invalid: int, valid: int) -> bool:
    """Whether there are too many invalid values to be typing errors."""
    return invalid >= FEWEST and invalid > MOST * valid


def mapping_line(key: str, name: str, value: object, own: str | None = None) -> str:
    """Format `key.name = value`, or `key.name.own = value`, for the column mapping file."""
    keys = [key, name] if own is None else [key, name, own]
    return f"{'.'.join(map(toml_key, keys))} = {toml_value(value)}"


def counts_text(counts: Mapping[str, int]) -> str:
    """List the most frequent values with their row counts."""
    frequent = sorted(counts.items(), key=lambda item: -item[1])[:SHOWN_VALUES]
    shown = ", ".join(f"{printable(value)!r} in {rows_text(count)}" for value, count in frequent)
    return shown + (f" and {len(counts) - len(frequent)} more values" if len(counts) > len(frequent) else "")


def share_text(share: float) -> str:
    """Format a proportion in whole percent."""
    return "under 1 %" if share < 0.01 else f"{100 * share:.0f} %"


def rows_text(count: int) -> str:
    """Format a row count."""
    return "1 row" if count == 1 else f"{count} rows"
