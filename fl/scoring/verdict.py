"""The one comparison of a site's federated model with its local-only model. No torch.

Every statement about training alone, all advice, and the choice to serve the local-only model come from its result.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from math import sqrt
from typing import Any, Literal, Self

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData

from .evaluation import evaluate_outputs, sample_losses
from .intervals import CONFIDENT
from .metrics import metrics_of

MIN_UNITS = 20
"""With fewer test samples or persons, the standard error of a difference is itself too uncertain.

The rarer of two classes needs as many: its samples carry most of the variance of a difference in loss."""

MIN_STANDARD_ERRORS = 0.84
"""The lead that changes the served model: a one-sided test at the 20 % level. Keeping a worse model costs more than a
needless change between similar ones. Chosen with `benchmarks.served_model` on seeds 11 to 18."""

NEGLIGIBLE = 0.01
"""The relative difference of two losses that counts where no test is possible."""

Outcome = Literal["better", "worse", "cannot tell"]
"""The federated model's result against the local-only one, by a two-sided test at the 5 % level."""

Obstacle = Literal["", "few samples", "no losses", "repeated rows", "rare class"]
"""Why there is no `better` or `worse`: fewer than `MIN_UNITS` samples or persons, only the metrics of the whole split,
test rows with copies in the training data, or a rare class. Only repeated rows keep the comparison from choosing the
served model."""


@dataclass(frozen=True, slots=True)
class Measured:
    """One model on some of a site's samples.

    Attributes:
        metrics: of all these samples.
        samples: their number; 0 if it is unknown.
        losses: one per sample: the log loss, the squared error, or a recipe's own loss.
        hits: for a classifier, whether each sample was predicted correctly.
        units: each sample's person, if persons have several samples.
        binary_labels: each sample's label, if the model has two classes.
        has_own_metrics: the metrics are a recipe's own, so an `accuracy` need not be a proportion of the samples.
    """

    metrics: Mapping[str, float]
    samples: int = 0
    losses: NDArray[np.float64] | None = field(default=None, repr=False)
    hits: NDArray[np.bool_] | None = field(default=None, repr=False)
    units: NDArray[Any] | None = field(default=None, repr=False)
    binary_labels: NDArray[Any] | None = field(default=None, repr=False)
    has_own_metrics: bool = False

    @classmethod
    def of(cls, outputs: NDArray[np.float64], data: LabelledData) -> Self:
        """From finite logits (samples, classes), or the predicted values (samples, 1) of a numeric target."""
        hits = outputs.argmax(axis=1) == data.labels if data.targets is None else None
        metrics = metrics_of(evaluate_outputs(outputs, data))
        labels = data.labels if data.classes == 2 else None
        return cls(metrics, len(data), sample_losses(outputs, data), hits, data.units, labels)


@dataclass(frozen=True, slots=True)
class Verdict:
    """A site's federated model against its local-only model.

    Attributes:
        model: the kind of the federated model.
        round: the learning round of that model; None if it is unknown.
        metric: `accuracy`, `rmse` or `loss`.
        federated: the federated model's value.
        alone: the local-only model's value.
        samples: the number of samples behind both values; 0 if it is unknown.
        difference: the federated model's lead in the metric's units, so positive is good for every metric.
        margin: half the width of the difference's 95 % confidence interval; None if no test was possible.
        is_cross_validated: the samples include the training rows, each predicted by a fit without it.
    """

    model: str
    round: int | None
    metric: str
    federated: float
    alone: float
    samples: int
    difference: float
    margin: float | None = None
    outcome: Outcome = "cannot tell"
    obstacle: Obstacle = ""
    is_cross_validated: bool = False

    @property
    def favours_local(self) -> bool:
        """Whether the local-only model should be served, which needs less evidence than the outcome `worse`."""
        if self.margin is None:
            can_choose = self.obstacle != "repeated rows" and self.samples != 1
            return can_choose and -self.difference > NEGLIGIBLE * abs(self.federated)
        return -self.difference > MIN_STANDARD_ERRORS * self.margin / CONFIDENT


def compare_with_alone(
    federated: Measured,
    alone: Measured,
    *,
    model: str,
    round_number: int | None,
    is_table: bool,
    all_rows: tuple[Measured, Measured] | None = None,
) -> Verdict | None:
    """Make a site's verdict by a paired z-test; None if the models share no metric whose direction is known.

    Args:
        federated: on the test split.
        alone: on the same samples.
        model: as in `Verdict`.
        round_number: as `Verdict.round`.
        is_table: tables are judged by their loss, since accuracy says little about a rare outcome.
        all_rows: both models on the test rows and the cross-validated training rows, which detect far smaller
            differences. The global weights have learnt from the training rows, so `better` needs the test split alone.
    """
    if all_rows is not None:
        found = _paired_test(*all_rows, model, round_number, is_table=is_table)
        if found is not None and found.outcome != "better":
            return _checked_for_rare_class(replace(found, is_cross_validated=True), all_rows[0])
    found = _paired_test(federated, alone, model, round_number, is_table=is_table)
    return None if found is None else _checked_for_rare_class(found, federated)


def _checked_for_rare_class(found: Verdict, rows: Measured) -> Verdict:
    """Withdraw an outcome by loss that rests on too few persons of one class. `favours_local` does not change."""
    if found.obstacle or found.metric != "loss" or rows.binary_labels is None:
        return found
    persons = np.arange(rows.samples) if rows.units is None else rows.units
    rarer = min(len(np.unique(persons[rows.binary_labels == label])) for label in (0, 1))
    return found if rarer >= MIN_UNITS else replace(found, outcome="cannot tell", obstacle="rare class")


def _paired_test(
    federated: Measured, alone: Measured, model: str, round_number: int | None, *, is_table: bool
) -> Verdict | None:
    is_counted = federated.samples > 0 and not federated.has_own_metrics
    has_accuracy = not is_table and is_counted and (federated.losses is None or federated.hits is not None)
    names = ("rmse", "loss") if is_table else ("accuracy", "loss") if has_accuracy else ("loss", "accuracy")
    if (metric := next((name for name in names if name in federated.metrics and name in alone.metrics), None)) is None:
        return None
    ours, theirs = federated.metrics[metric], alone.metrics[metric]
    lead = ours - theirs if metric == "accuracy" else theirs - ours
    found = Verdict(model, round_number, metric, ours, theirs, federated.samples, lead)
    error = _standard_error_of(metric, federated, alone)
    margin = None if error is None else CONFIDENT * error
    if 0 < (federated.samples if federated.units is None else len(np.unique(federated.units))) < MIN_UNITS:
        return replace(found, margin=margin, obstacle="few samples")
    if margin is None:
        return replace(found, obstacle="no losses")
    return replace(
        found, margin=margin, outcome="better" if lead > margin else "worse" if -lead > margin else "cannot tell"
    )


def standard_error(
    gains: NDArray[np.float64], units: NDArray[Any] | None = None, min_units: int = MIN_UNITS
) -> float | None:
    """The standard error of the mean of paired differences; None with fewer than `min_units` samples or persons.

    The samples of one person are not independent, so their deviations are summed first.
    """
    if len(gains) < min_units:
        return None
    deviations = gains - gains.mean()
    if units is not None:
        deviations = np.bincount(np.unique(units, return_inverse=True)[1], deviations).astype(np.float64)
    count = len(deviations)
    return None if count < min_units else sqrt(count / (count - 1) * float(deviations @ deviations)) / len(gains)


def _standard_error_of(metric: str, federated: Measured, alone: Measured) -> float | None:
    if federated.has_own_metrics:
        return None
    if metric == "accuracy" and federated.samples:
        error = standard_error(_accuracy_gains(federated, alone), federated.units, min_units=2)
        # One more disagreement keeps a few unanimous samples from looking certain (Agresti and Min 2005).
        return None if error is None else sqrt(error**2 + 1 / federated.samples**2)
    if metric == "accuracy" or federated.losses is None or alone.losses is None:
        return None
    if (error := standard_error(alone.losses - federated.losses, federated.units, min_units=2)) is None:
        return None
    # The losses are squared errors, and a - b = (a² - b²) / (a + b).
    return error / (federated.metrics[metric] + alone.metrics[metric] or 1) if metric == "rmse" else error


def _accuracy_gains(federated: Measured, alone: Measured) -> NDArray[np.float64]:
    """Given only the accuracies, the models disagree as often as they can, which gives the widest interval."""
    if federated.hits is not None and alone.hits is not None:
        return federated.hits.astype(np.float64) - alone.hits
    places = np.arange(federated.samples) + 0.5
    ours, theirs = (places < one.metrics["accuracy"] * federated.samples for one in (federated, alone))
    return ours.astype(np.float64) - theirs[::-1]
