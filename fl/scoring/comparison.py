"""Compares the global model, the personalised model and the local-only baseline on the same test rows. No torch."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Literal, Self

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData

from .evaluation import Evaluation, evaluate_outputs, log_probabilities, sample_losses
from .metrics import metrics_of
from .verdict import Measured, Verdict, compare_with_alone

Outputs = NDArray[np.float64]
"""Finite logits (rows, classes), or the predicted values (rows, 1) of a numeric target."""

BaselineName = Literal["linear", "boosting", "mixed"]
"""The kind of a local-only model; `mixed` is for a mean over sites with different kinds."""

MAX_BINS = 10
"""Calibration bins are deciles of the prediction, if there are enough rows."""

ROWS_PER_BIN = 20
"""With fewer rows in a bin, its observed rate is mostly noise."""


@dataclass(frozen=True, slots=True)
class CalibrationBin:
    """The mean prediction and the mean outcome of rows with similar predictions."""

    predicted: float
    observed: float
    rows: int


@dataclass(frozen=True, slots=True)
class Score:
    """One model's metrics. `loss` is the log loss, or the mean squared error of a numeric target."""

    calibration: tuple[CalibrationBin, ...]
    loss: float
    auc: float | None = None
    accuracy: float | None = None
    rmse: float | None = None
    r2: float | None = None


@dataclass(frozen=True, slots=True)
class BestAlone:
    """The better of a site's linear and boosted local-only models, chosen without its test rows.

    `better_alone` and `is_significant` are as in `Comparison`. `note` says why boosting was limited or not tried.
    """

    model: BaselineName
    score: Score
    better_alone: tuple[str, ...] = ()
    is_significant: bool = False
    note: str = ""


@dataclass(frozen=True, slots=True)
class Comparison:
    """Three models on the same test rows.

    Attributes:
        rows: the number of test rows.
        calibrated: the quantity in the calibration bins, such as `probability of ill`.
        global_model: the model as the site received it.
        fine_tuned: the personalised model; None if the task's clients predict with the global model.
        local_only: a linear model fitted to the site's training rows alone; None if it was not fitted.
        better_alone: the verdict's metric if its federated model is `worse` than `local_only`; otherwise empty.
        is_significant: whether that verdict is `better` or `worse`.
        best_alone: the baseline that reports show; None if it was not fitted.
        verdict: against that baseline. Its round is that of the journal entry.
    """

    rows: int
    calibrated: str
    global_model: Score
    fine_tuned: Score | None = None
    local_only: Score | None = None
    better_alone: tuple[str, ...] = ()
    is_significant: bool = False
    best_alone: BestAlone | None = None
    verdict: Verdict | None = None


@dataclass(frozen=True, slots=True)
class Scored:
    """One model's results on the test rows, which any number of comparisons can share."""

    evaluation: Evaluation
    score: Score
    measured: Measured

    @classmethod
    def of(cls, outputs: Outputs, test: LabelledData) -> Self:
        """Score a model's outputs. The result holds no view of the dataset's file."""
        evaluation, units = evaluate_outputs(outputs, test), None if test.units is None else test.units.copy()
        metrics, labels = metrics_of(evaluation), test.labels.copy() if test.classes == 2 else None
        measured = Measured(metrics, len(test), sample_losses(outputs, test), units=units, binary_labels=labels)
        return cls(evaluation, Score(_calibration(outputs, test), **metrics), measured)


def compare(test: LabelledData, shared: Outputs, tuned: Outputs | None, alone: Outputs | None) -> Comparison:
    """Compare the outputs of the global model, the fine-tuned model and the local-only baseline."""
    personalised, local = (None if outputs is None else Scored.of(outputs, test) for outputs in (tuned, alone))
    return compare_scored(test, Scored.of(shared, test), personalised, local)


def compare_scored(
    test: LabelledData, shared: Scored, tuned: Scored | None, alone: Scored | None, *, judged: str = ""
) -> Comparison:
    """As `compare`, for models that have been scored.

    `judged` is the verdict's model, `global` or `personalised`. Empty takes the one with the lower loss on these rows,
    which favours the federated side.
    """
    calibrated = f"probability of {test.class_names[1] if test.classes == 2 else 'the predicted class'}"
    if test.targets is not None:
        calibrated = f"value of {test.class_names[0]}"
    scores = shared.score, None if tuned is None else tuned.score
    if alone is None:
        return Comparison(len(test), calibrated, *scores)
    kind, best = "global", shared
    if tuned is not None and (judged == "personalised" if judged else tuned.score.loss < shared.score.loss):
        kind, best = "personalised", tuned
    verdict = compare_with_alone(best.measured, alone.measured, model=kind, round_number=None, is_table=True)
    assert verdict is not None, "both models have a loss"
    return with_verdict(Comparison(len(test), calibrated, *scores, alone.score), verdict)


def with_best_alone(linear: Comparison, best: Comparison, model: BaselineName, note: str = "") -> Comparison:
    """The comparison with the linear baseline, extended by the comparison with the better baseline."""
    assert best.local_only is not None, "the caller has fitted a baseline"
    chosen = BestAlone(model, best.local_only, best.better_alone, best.is_significant, note)
    return replace(linear, best_alone=chosen, verdict=best.verdict)


def with_verdict(comparison: Comparison, verdict: Verdict) -> Comparison:
    """A comparison whose findings about the reported baseline are those of this verdict."""
    better_alone = (verdict.metric,) if verdict.outcome == "worse" else ()
    is_significant, best = verdict.outcome != "cannot tell", comparison.best_alone
    if best is not None:
        best = replace(best, better_alone=better_alone, is_significant=is_significant)
    if best is None or best.model == "linear":
        comparison = replace(comparison, better_alone=better_alone, is_significant=is_significant)
    return replace(comparison, best_alone=best, verdict=verdict)


def mean_comparison(sites: Sequence[Comparison]) -> Comparison | None:
    """Unweighted means of the sites' metrics, with their calibration bins merged; None without sites."""
    shared = _mean_score([site.global_model for site in sites])
    if shared is None:
        return None
    tuned, alone = _mean_score([site.fine_tuned for site in sites]), _mean_score([site.local_only for site in sites])
    mean = Comparison(sum(site.rows for site in sites), sites[0].calibrated, shared, tuned, alone)
    chosen = [site.best_alone for site in sites]
    if (best := _mean_score([None if one is None else one.score for one in chosen])) is None:
        return mean
    models = {one.model for one in chosen if one is not None}
    return replace(mean, best_alone=BestAlone(models.pop() if len(models) == 1 else "mixed", best))


def _calibration(outputs: Outputs, test: LabelledData) -> tuple[CalibrationBin, ...]:
    if test.targets is not None:
        predicted, observed = outputs[:, 0], test.targets.astype(np.float64)
    else:
        classes = np.ones_like(test.labels) if test.classes == 2 else outputs.argmax(axis=1)
        predicted = np.exp(log_probabilities(outputs)[np.arange(len(test)), classes])
        observed = (test.labels == classes).astype(np.float64)
    return _bins(predicted, observed, np.ones(len(test)))


def _bins(
    predicted: NDArray[np.float64], observed: NDArray[np.float64], rows: NDArray[np.float64]
) -> tuple[CalibrationBin, ...]:
    """Quantile bins of weighted points. Equal predictions share a bin, so the order of the rows does not matter."""
    total, ranks = rows.sum(), np.unique(predicted, return_inverse=True)[1]
    count, tied = min(MAX_BINS, max(1, total // ROWS_PER_BIN)), np.bincount(ranks, rows)
    index = ((tied.cumsum() - tied / 2) * count // total).astype(np.int64)[ranks]
    sums = (np.bincount(index, values).tolist() for values in (rows * predicted, rows * observed, rows))
    return tuple(CalibrationBin(x / size, y / size, int(size)) for x, y, size in zip(*sums, strict=True) if size)


def _mean_score(scores: Sequence[Score | None]) -> Score | None:
    known = [score for score in scores if score is not None]
    if not known or len(known) < len(scores):  # means over different sites cannot be compared
        return None
    points = np.array([(one.predicted, one.observed, one.rows) for score in known for one in score.calibration])
    means = {
        name: fmean(values)
        for name in ("loss", "auc", "accuracy", "rmse", "r2")
        if (values := [value for score in known if (value := getattr(score, name)) is not None])
    }
    return Score(_bins(*points.T), **means)
