"""How people see what was measured of models: accuracy beside what it hides."""

from collections.abc import Mapping, Sequence
from typing import Any

from bflnode.node.api.named_metrics import (
    Entry,
    format_metric,
    has_baseline_metrics,
    metric_names,
    stage_metrics,
    stage_values,
)
from bflnode.node.support.formatting import class_list, percent

from .output import printable

MEASURES = ("accuracy", "±", "AUC", "log loss")
"""Headings of the cells that `measures` gives."""

BLIND = "0.500"
"""AUC of who names the same class for all."""


def measures(found: Mapping[str, Any]) -> tuple[str, str, str, str]:
    """Cells for what was measured, a `Means` as JSON."""
    return percent(found["accuracy"]), percent(found["margin"]), *beside_accuracy(found)


def beside_accuracy(found: Mapping[str, Any] | None) -> tuple[str, str]:
    """Cells for AUC and log loss; older journals have none."""
    return ("-", "-") if found is None else (area(found["auc"]), f"{found['loss']:.3f}")


def baseline(found: Mapping[str, Any]) -> tuple[str, str, str, str]:
    """Cells for who always names the most frequent class."""
    return percent(found["baseline"]), "-", BLIND, "-"


def area(auc: float | None) -> str:
    """An area under the curve; `-` where there is one class only."""
    return "-" if auc is None else f"{auc:.3f}"


def recalls(accuracies: Sequence[float | None], names: Sequence[str]) -> str:
    """Accuracy of each class, the worst first."""
    known = [(found, name) for found, name in zip(accuracies, names, strict=True) if found is not None]
    return class_list([f"{name} {percent(found)}" for found, name in sorted(known)])


def metric_cell(entry: Entry | None, stage: str) -> str:
    """A journal entry's main metric at one stage, such as `91.2 %` or `dice 0.8125`."""
    name = next(iter(metric_names([entry or {}])), "")
    value = stage_metrics(entry or {}, stage).get(name)
    text = format_metric(name, value)
    return text if value is None or name == "accuracy" else f"{printable(name)} {text}"


def metric_facts(entry: Entry) -> list[tuple[str, str]]:
    """Each metric's name, with its values before and after local training, and its baseline's."""
    text = "received {}, after training {}" + ", local only {}" * has_baseline_metrics([entry])
    return [
        (printable(name), text.format(*stage_values(entry, name, with_baseline=True))) for name in metric_names([entry])
    ]
