"""What a site contributes to its own disclosure checks. Light to import."""

from dataclasses import dataclass, field

from bflnode.fl.analyses.limits import MAX_LEVERAGE, MIN_CELL


@dataclass(frozen=True, slots=True)
class SiteRules:
    """The owner's thresholds, and the randomness of objections. Values laxer than the defaults have no effect.

    Attributes:
        min_cell: the fewest pooled rows behind a term, a mean or a level's count.
        max_leverage: the site objects if one of its rows reaches this leverage in the pooled design.
        secret: seeds the site's objections and imputations in one task. It stays at the site, and never changes.
        refused: positions among the task's analyses, after `by` is expanded, to which the site objects in any case.
        overlap_sums: the site's values of the task-wide check with its other tasks, as little-endian float64.
        overlap_reasons: its objections from that check. Without these two, the engine checks the task alone.
        position: the site's index in the cohort, which is the place of its own estimates; None withholds them.
        filter_reasons: further positions to which the site objects in any round, with its reasons.
    """

    min_cell: int = MIN_CELL
    max_leverage: float = MAX_LEVERAGE
    secret: bytes = field(default=b"", repr=False)
    refused: tuple[int, ...] = ()
    overlap_sums: bytes = field(default=b"", repr=False)
    overlap_reasons: tuple[tuple[int, str], ...] | None = None
    position: int | None = None
    filter_reasons: tuple[tuple[int, str], ...] = ()
