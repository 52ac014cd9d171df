"""Private metrics of a classifier: accuracy and log loss, and for two classes the AUC and the calibration."""

import math
from itertools import pairwise

import numpy as np

from bflnode.fl.analyses.results import Findings, RiskGroup, add_note
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.sums.ring import Vector

from . import intervals
from .blocks import Block, Blocks, Entries, Measured, Measurements
from .figures import put, put_count, put_metrics, put_persons
from .intervals import Estimate

LOSS_ODDS = 100
"""A row's loss is capped where the model gives its class a hundredth of the uniform probability."""

SCORE_GRID = np.linspace(-8.0, 8.0, 21)
"""The first round's bin edges for the log-odds. The outer bins also take all scores beyond them."""

MIN_BINS, MAX_BINS = 4, 32
"""Of the second round."""

BIN_FACTOR = 0.45
"""Bins per square root of the signal-to-noise ratio of the count. More bins add noise, and fewer add ties."""

AREA_SIGNAL = 5.0
"""Standard deviations that the rarer class's count must reach for an AUC. Below, only those near 0.5 look precise."""

MAX_GROUPS, GROUP_SIGNAL = 10, 25.0
"""Calibration has up to ten groups, each with this many times more persons than the noise of a cell."""


class ClassMetrics:
    """Accuracy and log loss. Both rounds sum them."""

    def __init__(self, classes: int) -> None:
        self.max_loss = math.log(LOSS_ODDS * classes)

    def blocks(self, number: int) -> Blocks:
        """The persons with a wrong and a correct prediction, and the sum of the losses."""
        del number
        return {"correct": Block(2, 0.3), "loss": Block(1, 0.7)}

    def entries(self, known: Measurements, outputs: Vector, test: LabelledData) -> dict[str, Entries]:
        """The rows' entries."""
        del known
        losses = -log_probabilities(outputs)[np.arange(len(test)), test.labels]
        return {
            "correct": Entries(outputs.argmax(axis=1) == test.labels),
            "loss": Entries(values=losses / self.max_loss),
        }

    def report(self, found: Findings, known: Measurements) -> None:
        """Add the metrics."""
        self._add_losses(found, known, known["correct"])
        add_note(found, "no-auc", "With an epsilon, the AUC is only reported for two classes.")

    def _add_losses(self, found: Findings, known: Measurements, *partitions: Measured) -> None:
        (persons,), correct, (loss,) = intervals.forms(
            [intervals.pooled_total(partitions), known["correct"], known["loss"]]
        )
        put_persons(found, persons)
        mean_loss = intervals.ratio(self.max_loss * loss, persons)
        is_informative = mean_loss is not None and mean_loss.high - mean_loss.low < max(1.0, mean_loss.value)
        metrics = {
            "log_loss": mean_loss.within(0.0, self.max_loss) if mean_loss and is_informative else None,
            "accuracy": intervals.proportion(intervals.adding_up(correct, persons)[1], persons),
        }
        put_metrics(found, metrics)
        add_note(found, "clipped-log-loss", f"The log loss of a row is capped at {self.max_loss:.1f}.")


class BinaryMetrics(ClassMetrics):
    """The second round counts each class in bins of the log-odds, and sums the risks in each bin."""

    def __init__(self) -> None:
        super().__init__(2)

    def blocks(self, number: int) -> Blocks:
        """The blocks of a round."""
        if number == 1:
            return {"scores": Block(len(SCORE_GRID) - 1, 0.4), "correct": Block(2, 0.2), "loss": Block(1, 0.4)}
        return {"cells": Block(2 * MAX_BINS, 0.75), "risks": Block(MAX_BINS, 0.1), "loss": Block(1, 0.15)}

    def entries(self, known: Measurements, outputs: Vector, test: LabelledData) -> dict[str, Entries]:
        """A risk enters as its position within its bin, so that narrow bins get little noise."""
        entries, scores = super().entries(known, outputs, test), np.nan_to_num(outputs[:, 1] - outputs[:, 0])
        if not known:
            return entries | {"scores": Entries(np.searchsorted(SCORE_GRID[1:-1], scores))}
        edges = _edges(known["scores"])
        bins, (middles, radii) = np.searchsorted(edges, scores), _risk_ranges(edges)
        risks = Entries(bins, (_risk(scores) - middles[bins]) / radii[bins])
        return entries | {"cells": Entries(2 * bins + test.labels), "risks": risks}

    def report(self, found: Findings, known: Measurements) -> None:
        """Add the metrics and the calibration."""
        middles, radii = _risk_ranges(_edges(known["scores"]))
        used = Measured(known["cells"].values[: 2 * len(middles)], known["cells"].deviation)
        partitions = (known["correct"], known["scores"], used)
        (persons,), cells, risks = intervals.forms([intervals.pooled_total(partitions), used, known["risks"]])
        cells = intervals.adding_up(cells, persons)
        controls, cases = cells[0::2], cells[1::2]
        risks = middles[:, None] * (controls + cases) + radii[:, None] * risks[: len(middles)]
        self._add_losses(found, known, *partitions)
        put_count(found, "events", cases.sum(axis=0), found["rows_used"])
        metrics = {
            "auc": _area(controls, cases),
            "mean_risk": intervals.proportion(risks.sum(axis=0), persons),
            "observed_rate": intervals.proportion(cases.sum(axis=0), persons),
        }
        put_metrics(found, metrics)
        groups = int(min(MAX_GROUPS, len(middles), persons[0] / max(GROUP_SIGNAL * used.deviation, 1.0)))
        for start, end in pairwise(np.linspace(0, len(middles), groups + 1).round().astype(int) if groups > 1 else ()):
            rows, events, expected = (part[start:end].sum(axis=0) for part in (controls + cases, cases, risks))
            predicted, observed = intervals.proportion(expected, rows), intervals.proportion(events, rows)
            if predicted and observed:
                group = RiskGroup(rows=0, predicted=0.0, observed=0.0)
                put_count(group, "rows", rows)
                put(group, "predicted", predicted)
                put(group, "observed", observed)
                found["calibration"].append(group)


def _risk(scores: Vector) -> Vector:
    return (1 + np.tanh(scores / 2)) / 2


def _risk_ranges(edges: Vector) -> tuple[Vector, Vector]:
    """The middle and the half-width of each bin, as risks."""
    ends = np.concatenate([[0.0], _risk(edges), [1.0]])
    return (ends[1:] + ends[:-1]) / 2, np.diff(ends) / 2


def _edges(scores: Measured) -> Vector:
    """Quantiles of the log-odds, from the bins of the first round that are more than noise."""
    counts = np.where(scores.values > 2 * scores.deviation, scores.values, 0.0)
    signal = counts.sum() / max(scores.deviation, 1e-9)
    bins = int(np.clip(round(BIN_FACTOR * math.sqrt(signal)), MIN_BINS, MAX_BINS))
    cumulative = np.concatenate([[0.0], np.cumsum(counts + 1e-6)])
    return np.asarray(np.interp(np.arange(1, bins) / bins, cumulative / cumulative[-1], SCORE_GRID))


def _area(controls: Vector, cases: Vector) -> Estimate | None:
    """The AUC from the forms of each bin's counts.

    It is a mean over the rarer class, so it gets a ratio's interval. The other class's noise enters to first order. The
    interval also allows for an error in the correction for ties.
    """
    if cases[:, 0].sum() > controls[:, 0].sum():
        controls, cases = cases[::-1], controls[::-1]
    if not intervals.is_significant(cases.sum(axis=0), AREA_SIGNAL):
        return None
    control_count, case_count = controls[:, 0].sum(), cases[:, 0].sum()
    negative, positive = controls[:, 0] / control_count, cases[:, 0] / case_count
    below, above = np.cumsum(negative) - negative / 2, 1 - np.cumsum(positive) + positive / 2
    area = float(positive @ below)
    placements = below @ cases + (above - area) @ controls * case_count / control_count
    binned = intervals.ratio(placements, cases.sum(axis=0))
    assert binned is not None, "the count is significant"
    # Pairs within a bin count as ties, but are ordered correctly more often than not, and more so in wider bins.
    ties = (2 * area - 1) * max(0.0, float(positive @ negative)) ** 2
    down, up = (math.hypot(end - area, ties) for end in (binned.low, binned.high))
    return intervals.informative(Estimate(area + ties, area + ties - down, area + ties + up))
