"""Reading and formatting the named metrics of journal entries.

A recipe chooses its metrics' names, so they are users' text. Only `accuracy` and `loss` have a known meaning.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from bflnode.node.support.formatting import percent

STAGES = ("received", "post", "control")
"""The models that a client evaluates: before local training, after it, and the local-only baseline."""

TRAINING = "training"
"""A further stage that only recipes have: the metrics of local training itself."""

Entry = Mapping[str, Any]
"""A journal entry, or a learning round of a testnet report."""


def stage_metrics(entry: Entry, stage: str) -> dict[str, float]:
    """The metrics of one stage. Stored reports and experiments can have them in separate fields."""
    if named := (entry.get("metrics") or {}).get(stage):
        return dict(named)
    evaluation = entry.get(stage) or {}
    known = {"accuracy": entry.get(f"{stage}_accuracy"), "auc": evaluation.get("auc"), "loss": evaluation.get("loss")}
    return {name: value for name, value in known.items() if value is not None}


def has_custom_metrics(entry: Entry) -> bool:
    """Whether a journal entry is a recipe's: it has no built-in classifier's evaluation, but a loss or training."""
    if TRAINING in (entry.get("metrics") or {}):
        return True
    return not any(entry.get(stage) for stage in STAGES) and "loss" in metric_names([entry])


def metric_names(entries: Iterable[Entry]) -> list[str]:
    """All metric names in order of appearance, with accuracy first and loss last. The first is the main metric."""
    names = dict.fromkeys(name for entry in entries for stage in STAGES for name in stage_metrics(entry, stage))
    return sorted(names, key=lambda name: (name != "accuracy", name == "loss"))


def format_metric(name: str, value: float | None) -> str:
    """An accuracy as a percentage, and any other value with four significant digits."""
    if value is None or (name == "accuracy" and 0 <= value <= 1):
        return percent(value)
    return f"{value:.0f}" if 999.95 <= abs(value) < 1e7 else f"{value:#.4g}"


def has_baseline_metrics(entries: Iterable[Entry]) -> bool:
    """Whether any entry has a local-only baseline, which a recipe with its own loop has only on request."""
    return any(stage_metrics(entry, "control") for entry in entries)


def stage_values(entry: Entry, name: str, with_baseline: bool = False) -> list[str]:
    """One metric, formatted: before and after local training, and optionally of the local-only baseline."""
    return [format_metric(name, stage_metrics(entry, stage).get(name)) for stage in STAGES[: 2 + with_baseline]]
