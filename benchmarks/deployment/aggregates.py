"""Compares the aggregates of two frameworks, tensor by tensor."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import click
import numpy as np

TOLERANCE = 4 * float(np.finfo(np.float32).eps)
"""As a share of a tensor's largest value. A float32 mean of four sites rounds eight times, by at most eps / 2 each."""


@dataclass(frozen=True, order=True, slots=True)
class Difference:
    """A tensor's largest difference; `relative` divides it by the tensor's largest value."""

    relative: float
    absolute: float
    name: str


def compare_aggregates(ours: Path, theirs: Path) -> Iterator[str]:
    """One line for each kind of tensor in two `.npz` files; then raises if they differ by more than rounding."""
    by_kind: dict[str, list[Difference]] = defaultdict(list)
    with np.load(ours) as first, np.load(theirs) as second:
        if unmatched := set(first) ^ set(second):
            raise click.ClickException(f"only one of the aggregates has {', '.join(sorted(unmatched))}")
        for name in first:
            by_kind[_kind(name)].append(_difference(name, first[name], second[name]))
    for kind, differences in by_kind.items():
        absolute, relative = max(one.absolute for one in differences), max(differences).relative
        yield (
            f"{kind} ({len(differences)} tensors) differ by at most {absolute:.1e}, "
            f"and by {relative:.1e} of a tensor's largest value"
        )
    worst = max(map(max, by_kind.values()))
    if worst.relative > TOLERANCE:
        raise click.ClickException(f"the aggregates differ by more than rounding: {worst.name} by {worst.absolute:.1e}")


def _kind(name: str) -> str:
    if name.endswith("num_batches_tracked"):
        return "counters"
    return "BatchNorm statistics" if name.endswith(("running_mean", "running_var")) else "weights"


def _difference(name: str, ours: np.ndarray, theirs: np.ndarray) -> Difference:
    if ours.shape != theirs.shape or not (np.isfinite(ours).all() and np.isfinite(theirs).all()):
        return Difference(np.inf, np.inf, name)
    absolute = float(np.abs(ours.astype(np.float64) - theirs).max())
    largest = float(max(np.abs(ours).max(), np.abs(theirs).max()))
    return Difference(absolute / largest if absolute else 0.0, absolute, name)
