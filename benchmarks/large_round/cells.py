"""The cells in which this package's benchmarks print repeated runs."""

from collections.abc import Sequence
from statistics import median


def cell(values: Sequence[float]) -> str:
    """The median and the range."""
    return f"{median(values):.3g} ({min(values):.3g} to {max(values):.3g})"


def compared_cells(own: Sequence[float], other: Sequence[float]) -> list[str]:
    """The other version's values, and the ratios of the pairs; empty without another version."""
    return [cell(other), cell([a / b for a, b in zip(own, other, strict=True)])] if other else []
